//! Finds the route of a request, and decides whether the request may take it.

use std::sync::Arc;
use std::time::Instant;

use http::header::CONTENT_LENGTH;
use mill_drivers_system::clock::{Clock as _, SystemClock};
use mill_model::ingress::{IngressHost, IngressPath};
use mill_model::route::admits;
use percent_encoding::percent_decode_str;
use pingora_http::RequestHeader;
use tracing::warn;

use super::answers::{Answer, Refusal};
use super::origin::Origin;
use super::shared_port::PortRequest;
use super::site::Site;
use super::visit::Visit;
use super::visitor::Visitor;
use super::workers::Worker;
use super::{Scheme, headers, rules};

/// Path at which ACME servers look for the answer to a challenge (RFC 8555 §8.3).
const CHALLENGE: &str = "/.well-known/acme-challenge/";

/// Path at which load balancers check the node, with any host.
pub(super) const HEALTH: &str = "/.well-known/mill/health";

/// Gives a visit its route, as far as it has one. Returns the answer if no replica is to be asked.
pub(super) fn admit(
    worker: &Worker,
    request: &RequestHeader,
    visitor: &Visitor,
    visit: &mut Visit,
) -> Result<(), Answer> {
    let site = worker.site.load();
    if request.uri.path() == HEALTH {
        return Err(if site.table.is_draining {
            Refusal::Draining.into()
        } else {
            Answer::Text("ok\n".to_owned())
        });
    }
    visit.port = PortRequest::of(worker, request, visitor);
    if visit.port.is_some() {
        return Ok(());
    }

    let name = headers::host(request);
    let Some((_, host)) = site.table.host(name.as_deref().unwrap_or_default()) else {
        return Err(if name.is_some() { Refusal::NoRoute } else { Refusal::NoHost }.into());
    };
    let path = request.uri.path();
    let found = host.find(path);
    let evades_guard = found.is_some_and(|found| is_ambiguous(host, path, found));
    let maintenance = found.and_then(|found| site.table.maintenance.get(&found.service.project));
    if let Some((token, thumbprint)) = path.strip_prefix(CHALLENGE).zip(site.table.acme_thumbprint.as_ref()) {
        let proof = format!("{token}.{thumbprint}");
        let is_open = |found: &&Arc<IngressPath>| {
            !evades_guard && !found.route.rules.is_guarded() && found.route.rules.redirect.is_none()
        };
        let found = found
            .filter(is_open)
            .filter(|_| maintenance.is_none())
            .ok_or_else(|| Answer::Text(proof.clone()))?;
        visit.proof = Some(proof);
        visit.enter(found);
        return Ok(());
    }
    // Without a certificate that browsers trust, HTTPS would only frighten visitors away.
    let is_plain = visit.origin(visitor).scheme == Scheme::Http;
    // A visitor who came by TLS from a proxy would come again in the same way.
    let wants_https = visitor.scheme == Scheme::Http && found.is_none_or(|found| !found.route.https_off);
    if let Some(name) =
        name.filter(|name| is_plain && wants_https && site.is_trusted(name, SystemClock.now()))
    {
        if headers::claims_https(request) {
            if worker.failure_log.take().is_some() {
                warn!(proxy = %visitor.origin.address, host = name, "a proxy ends TLS, but isn't in `trusted-proxies`");
            }
            return Err(Refusal::RedirectLoop.into());
        }
        let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
        return Err(Answer::Redirect { to: format!("https://{name}{path}"), permanent: true });
    }
    let found = found.ok_or(Refusal::NoRoute)?;
    visit.enter(found);
    if evades_guard {
        return Err(Refusal::AmbiguousPath.into());
    }
    check_client(worker, found, visit.origin(visitor))?;
    if found.route.rules.basic_auth.is_some() {
        visit.user = Some(check_user(&site, found, request)?);
    }
    let client = visit.origin(visitor).address.to_canonical();
    if let Some(page) = maintenance.filter(|_| found.route.rules.redirect.is_none())
        && !page.allow_networks.iter().any(|network| network.contains(&client))
    {
        // These answers are intended, and must not count as errors of the service.
        visit.is_counted = true;
        return Err(Answer::Maintenance(Arc::clone(page)));
    }
    check_request(found, request)
}

/// Returns true if a held request still belongs to its route. An update may have added a guarded route below it.
pub(super) fn still_takes(site: &Site, request: &RequestHeader, route: &IngressPath) -> bool {
    let path = request.uri.path();
    site.table.host(&headers::host(request).unwrap_or_default()).is_some_and(|(_, host)| {
        host.find(path).is_some_and(|found| found.name == route.name && !is_ambiguous(host, path, found))
    })
}

/// Returns true if the host has a guarded route, and a server might read the path as that of another route than `found`.
fn is_ambiguous(host: &IngressHost, path: &str, found: &IngressPath) -> bool {
    if !host.paths.values().any(|other| other.route.rules.is_guarded()) {
        return false;
    }
    has_parent_segment(path)
        || host.evades_guard(path, found)
        || (path.contains(';') && host.evades_guard(&without_parameters(path), found))
}

/// Servers disagree on whether `\`, `%2f` and `//` separate segments, so the target of a `..` can't be predicted.
fn has_parent_segment(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    decoded.split(['/', '\\']).any(|segment| segment_name(segment) == "..")
}

/// A server that drops `;parameters` before it decodes the path also drops the encoded slashes in them.
fn without_parameters(path: &str) -> String {
    path.split('/').map(segment_name).collect::<Vec<_>>().join("/")
}

fn segment_name(segment: &str) -> &str {
    segment.split_once(';').map_or(segment, |(name, _)| name)
}

/// Guesses of passwords count against the rate, too.
fn check_client(worker: &Worker, path: &IngressPath, origin: &Origin) -> Result<(), Refusal> {
    let rules = &path.route.rules;
    if !admits(&rules.allow_networks, origin.address) {
        return Err(Refusal::OtherNetwork);
    }
    let Some(limit) = rules.rate_limit else { return Ok(()) };
    worker.rates.take(&path.name, limit, origin.address, Instant::now()).map_err(Refusal::TooFast)
}

fn check_user(site: &Site, path: &IngressPath, request: &RequestHeader) -> Result<String, Refusal> {
    let users = path.users.as_ref().and_then(|secret| site.users(secret)).ok_or(Refusal::NoUsers)?;
    users.identify(&request.headers).ok_or_else(|| Refusal::NoUser(path.name.clone()))
}

fn check_request(path: &IngressPath, request: &RequestHeader) -> Result<(), Answer> {
    let route = &path.route;
    if let Some(redirect) = &route.rules.redirect {
        return Err(Answer::Redirect {
            to: rules::location(route, redirect, request),
            permanent: redirect.permanent,
        });
    }
    if !route.websocket && headers::wants_websocket(request) {
        return Err(Refusal::NoWebSocket.into());
    }
    let length = || request.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse::<u64>().ok();
    match route.rules.max_body.is_some_and(|most| length().is_some_and(|length| length > most.0)) {
        true => Err(Refusal::TooLarge.into()),
        false => Ok(()),
    }
}
