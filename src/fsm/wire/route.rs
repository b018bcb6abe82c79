//! Routes and published ports.

use mill_model::Bytes;
use mill_model::ports::Port;
use mill_model::route::{
    ForwardAuth, HeaderRule, NodePort, PublishedPort, RateLimit, Redirect, Route, RouteRules,
};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, duration, millis, port, required, texts};
use super::spec::declared_port;

impl Wire for Route {
    type Message = pb::Route;

    fn wire(&self) -> pb::Route {
        pb::Route {
            host: self.host.clone(),
            path: self.path.clone(),
            websocket: self.websocket,
            h2c: self.h2c,
            https_off: self.https_off,
            port: self.port.get().into(),
            rules: (!self.rules.is_empty()).then(|| self.rules.wire()),
        }
    }
}

pub(super) fn route(message: pb::Route) -> Result<Route, Malformed> {
    let pb::Route { host, path, websocket, h2c, https_off, port: number, rules: given } = message;
    let rules = given.map(rules).transpose()?.unwrap_or_default();
    Ok(Route { host, path, websocket, h2c, https_off, port: port(number)?, rules })
}

impl Wire for RouteRules {
    type Message = pb::RouteRules;

    fn wire(&self) -> pb::RouteRules {
        let header =
            |rule: &HeaderRule| pb::HeaderRule { name: rule.name.clone(), value: rule.value.clone() };
        let rate =
            |rate: RateLimit| pb::RateLimit { requests: rate.requests.get(), per_ms: millis(rate.per) };
        pb::RouteRules {
            redirect: self.redirect.clone().map(|Redirect { to, permanent }| pb::Redirect { to, permanent }),
            strip_prefix: self.strip_prefix,
            timeout_ms: self.timeout.map(millis),
            max_body_bytes: self.max_body.map(|size| size.0),
            basic_auth: self.basic_auth.clone(),
            forward_auth: self
                .forward_auth
                .as_ref()
                .map(|auth| pb::ForwardAuth { url: auth.url(), headers: auth.headers.clone() }),
            allow_networks: self.allow_networks.iter().map(ToString::to_string).collect(),
            rate_limit: self.rate_limit.map(rate),
            sticky: self.sticky,
            compress: self.compress,
            hsts_ms: self.hsts.map(millis),
            access_log: self.access_log,
            request_headers: self.request_headers.iter().map(header).collect(),
            response_headers: self.response_headers.iter().map(header).collect(),
        }
    }
}

fn rules(message: pb::RouteRules) -> Result<RouteRules, Malformed> {
    let header = |pb::HeaderRule { name, value }| HeaderRule { name, value };
    let rate = |rate: pb::RateLimit| {
        let requests = rate.requests.try_into().map_err(|_| "rate limit");
        requests.map(|requests| RateLimit { requests, per: duration(rate.per_ms) })
    };
    Ok(RouteRules {
        redirect: message.redirect.map(|pb::Redirect { to, permanent }| Redirect { to, permanent }),
        strip_prefix: message.strip_prefix,
        timeout: message.timeout_ms.map(duration),
        max_body: message.max_body_bytes.map(Bytes),
        basic_auth: message.basic_auth,
        forward_auth: message
            .forward_auth
            .map(|auth| ForwardAuth::new(&auth.url, auth.headers).ok_or("forward-auth"))
            .transpose()?,
        allow_networks: texts(&message.allow_networks, "network")?,
        rate_limit: message.rate_limit.map(rate).transpose()?,
        sticky: message.sticky,
        compress: message.compress,
        hsts: message.hsts_ms.map(duration),
        access_log: message.access_log,
        request_headers: message.request_headers.into_iter().map(header).collect(),
        response_headers: message.response_headers.into_iter().map(header).collect(),
    })
}

impl Wire for PublishedPort {
    type Message = pb::PublishedPort;

    fn wire(&self) -> pb::PublishedPort {
        pb::PublishedPort {
            at: Some(Port { name: None, number: self.at.number, protocol: self.at.protocol }.wire()),
            port: self.port.get().into(),
            loopback: self.loopback,
            count: self.count.map(|count| count.get().into()),
            addresses: self.addresses.iter().map(ToString::to_string).collect(),
            allow_networks: self.allow_networks.iter().map(ToString::to_string).collect(),
        }
    }
}

pub(super) fn published_port(message: pb::PublishedPort) -> Result<PublishedPort, Malformed> {
    let Port { number, protocol, .. } = declared_port(required(message.at, "published port")?)?;
    Ok(PublishedPort {
        at: NodePort { number, protocol },
        port: port(message.port)?,
        loopback: message.loopback,
        count: message.count.map(port).transpose()?,
        addresses: texts(&message.addresses, "address")?,
        allow_networks: texts(&message.allow_networks, "network")?,
    })
}
