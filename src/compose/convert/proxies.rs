//! Turns the host names that a service has for Traefik or nginx-proxy into routes, if that proxy is left out.
//!
//! # Why
//! A router with middlewares never becomes a route: one of them may be the only thing that keeps strangers out.

use std::collections::{BTreeMap, BTreeSet};

use mill_config::authoring::{Span, quote, text};

use super::page::{Line, TRUE};
use super::{Converter, Workload, differs};
use crate::docker_socket::program;
use crate::tree::Node;

/// Images of proxies that find their services through Docker.
pub(super) const PROXIES: [&str; 3] = ["traefik", "nginx-proxy", "docker-gen"];

/// The settings of a Traefik router that a route can stand for.
const SIMPLE_SETTINGS: [&str; 6] = ["rule", "entrypoints", "service", "priority", "tls", "tls.certresolver"];

/// A host name that a service has for another proxy.
struct Site<'a> {
    host: &'a str,
    path: Option<&'a str>,
    port: Option<&'a str>,
    has_https: bool,
    /// False if the proxy does more than forward its requests.
    is_simple: bool,
    origin: Span,
}

impl Converter<'_> {
    pub(super) fn proxy_routes(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        if service.get("x-mill.route").is_some() {
            return;
        }
        let is_replaced = self.model.dropped.values().any(|dropped| PROXIES.contains(&program(dropped)));
        let has_rules = self.model.dropped.values().any(has_access_rules);
        let all: Vec<Site<'_>> =
            traefik(service).into_iter().chain(nginx_proxy(service)).chain(caddy(service)).collect();
        // A router for plain HTTP beside one for HTTPS usually only redirects.
        let counts = |site: &&Site<'_>| {
            site.has_https || !all.iter().any(|other| other.host == site.host && other.has_https)
        };
        let (mut routes, mut reported) = (BTreeSet::new(), BTreeSet::new());
        for site in all.iter().filter(counts) {
            let is_simple = !has_rules
                && all.iter().filter(counts).all(|other| other.host != site.host || other.is_simple);
            if is_replaced && is_simple {
                if routes.insert((site.host, site.path)) {
                    add_route(workload, site);
                }
            } else if reported.insert(site.host) {
                let reason = match is_replaced {
                    true => "the proxy has further settings for it, which may restrict access",
                    false => "Mill has its own reverse proxy",
                };
                let problem = differs(
                    site.origin,
                    format!("{} isn't served: this name is for another proxy", quote(site.host)),
                );
                self.warning(
                    problem
                        .because(reason)
                        .hint(format!("`x-mill: {{route: {}}}` serves it, with HTTPS", site.host)),
                );
            }
        }
    }
}

/// Returns true if a proxy's own definition has passwords, or middlewares for all routers of an entry point.
fn has_access_rules(proxy: &Node) -> bool {
    proxy.items("volumes").iter().any(|mount| mount.text_at("target").contains("htpasswd"))
        || proxy.items("command").iter().any(|word| word.text().to_lowercase().contains(".http.middlewares"))
}

fn add_route(workload: &mut Workload<'_>, site: &Site<'_>) {
    let port = site.port.and_then(|port| port.parse().ok());
    let line = Line::new("route", site.origin).text(site.host).maybe("path", site.path.map(text));
    let line = to_port(workload, line, port);
    workload.add(line.maybe("https", (!site.has_https).then(|| text("off"))));
}

/// Points a route at a port of the workload, and declares that port.
pub(super) fn to_port(workload: &mut Workload<'_>, route: Line, port: Option<u16>) -> Line {
    let port = port.map(|port| port.to_string());
    if let Some(port) = &port {
        let is_declared =
            |line: &Line| line.name == "port" && line.values == [port.as_str()] && line.fields.is_empty();
        if !workload.lines.iter().any(is_declared) {
            workload.add(Line::new("port", route.origin).value(port));
        }
    }
    route.maybe("port", port).field("websocket", TRUE)
}

fn labels(service: &Node) -> BTreeMap<String, &Node> {
    let all = service.entries("labels").chain(service.entries("deploy.labels"));
    all.map(|(name, value)| (name.to_lowercase(), value)).collect()
}

fn traefik(service: &Node) -> Vec<Site<'_>> {
    let labels = labels(service);
    let label = |name: &str| labels.get(name).map(|value| Node::text(value));
    let mut sites = vec![];
    for (name, rule) in labels.iter().filter(|_| label("traefik.enable") != Some("false")) {
        let Some(router) = name.strip_suffix("rule").filter(|_| name.starts_with("traefik.")) else {
            continue;
        };
        let setting = |name: &str| label(&format!("{router}{name}"));
        let backends =
            format!("traefik.http.services.{}", setting("service").unwrap_or_default().to_lowercase());
        let of_backend = || labels.iter().filter(|(name, _)| name.starts_with(&backends));
        let port = of_backend()
            .find(|(name, _)| name.ends_with(".loadbalancer.server.port"))
            .map(|(_, port)| Node::text(port));
        let is_plain = router.starts_with("traefik.http.routers.")
            && labels
                .keys()
                .filter_map(|name| name.strip_prefix(router))
                .all(|name| SIMPLE_SETTINGS.contains(&name))
            && of_backend().all(|(name, _)| name.ends_with(".loadbalancer.server.port"));
        let has_https = setting("tls") == Some("true")
            || setting("tls.certresolver").is_some()
            || setting("entrypoints")
                .is_some_and(|names| names.contains("secure") || names.contains("https"));
        let is_simple = is_plain && Node::text(rule).split("||").all(|it| host_and_path(it).is_some());
        for alternative in Node::text(rule).split("||") {
            let path = host_and_path(alternative).and_then(|(_, path)| path);
            let named = alternative.split_once("Host(`").and_then(|(_, rest)| rest.split('`').next());
            let site = |host| Site { host, path, port, has_https, is_simple, origin: rule.key };
            sites.extend(named.filter(|host| !host.is_empty()).map(site));
        }
    }
    sites
}

/// Reads a rule that has one host, and at most a path prefix.
fn host_and_path(rule: &str) -> Option<(&str, Option<&str>)> {
    match rule.split_once("&&") {
        Some((host, path)) => Some((argument(host, "Host")?, Some(argument(path, "PathPrefix")?))),
        None => Some((argument(rule, "Host")?, None)),
    }
}

/// Returns the text of a matcher such as ``Host(`a.test`)``.
fn argument<'a>(matcher: &'a str, function: &str) -> Option<&'a str> {
    let inner = matcher.trim().strip_prefix(function)?.strip_prefix("(`")?.strip_suffix("`)")?;
    (!inner.contains('`')).then_some(inner)
}

fn nginx_proxy(service: &Node) -> Vec<Site<'_>> {
    let variable =
        |name: &str| service.get("environment")?.child(name).filter(|value| !value.text().is_empty());
    let Some(hosts) = variable("VIRTUAL_HOST") else { return vec![] };
    let is_plain =
        ["VIRTUAL_PROTO", "VIRTUAL_DEST", "NETWORK_ACCESS"].iter().all(|name| variable(name).is_none());
    let site = |host| Site {
        host,
        path: variable("VIRTUAL_PATH").map(Node::text),
        port: variable("VIRTUAL_PORT").map(Node::text),
        has_https: variable("LETSENCRYPT_HOST").is_some(),
        is_simple: is_plain && !str::starts_with(host, '~'),
        origin: hosts.key,
    };
    hosts.text().split(',').map(str::trim).filter(|host| !host.is_empty()).map(site).collect()
}

/// The label of caddy-docker-proxy, which begins a site of any complexity.
fn caddy(service: &Node) -> Option<Site<'_>> {
    let labels = labels(service);
    let label: &Node = labels.get("caddy").or(labels.get("caddy_0"))?;
    let host = label.text().rsplit("://").next()?.split([',', ' ']).next().filter(|host| !host.is_empty())?;
    Some(Site { host, path: None, port: None, has_https: true, is_simple: false, origin: label.key })
}
