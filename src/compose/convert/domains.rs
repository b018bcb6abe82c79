//! Turns the domains of the command line or of an environment into routes.
//!
//! # Why
//! The cluster remembers them, because a `mill up` without the flag would otherwise take the site offline.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote, text};
use mill_model::compose::Domain;
use mill_model::ports::is_likely_http;

use super::page::Line;
use super::{Converter, Workload, lifecycle, names, proxies, unsupported};
use crate::DomainRequest;
use crate::short_forms::port_range;
use crate::tree::Node;

/// Usual names of the service that browsers talk to, the likeliest first.
const WEB_NAMES: [&str; 4] = ["web", "www", "frontend", "app"];

/// The rules of a route that keep clients out.
const GUARDS: [&str; 4] = ["basic-auth", "forward-auth", "forward-auth-headers", "allow-networks"];

const HTTP: u16 = 80;
const HTTPS: u16 = 443;

impl Converter<'_> {
    /// Settles the project's domains. Complaints point at `at`.
    pub(super) fn choose_domains(&mut self, at: Span) {
        let model = self.model;
        let of_environment = model.environment().map(|it| &it.domains).filter(|domains| !domains.is_empty());
        let Some(requests) = model.domains.as_ref().or(of_environment) else { return self.keep_domains(at) };
        if !requests.is_empty() && model.deployed.lacks_private_mode {
            let problem =
                unsupported(at, "the cluster can't remember `--domain` until all nodes are upgraded");
            return self.error(problem.hint("add `x-mill: {route: HOST}` to the service instead"));
        }
        for request in requests {
            match self.service_for(request, at) {
                Ok(key) => {
                    let Ok(service) = names::of(&key).parse() else { continue };
                    self.domains.push(Domain { host: request.host.clone(), service, port: request.port });
                }
                Err(problem) => self.error(*problem),
            }
        }
    }

    fn keep_domains(&mut self, at: Span) {
        let model = self.model;
        for domain in model.deployed.origin.iter().flat_map(|origin| &origin.domains) {
            let Domain { host, service, .. } = domain;
            if model.all_services().any(|(key, _)| names::of(key) == service.as_str()) {
                self.domains.push(domain.clone());
                continue;
            }
            let message = format!("{host} is served by `{service}`, which is no longer in the file");
            let problem = RawDiagnostic::new(Code::BadValue, at, message)
                .because("this deploy would take the site offline");
            self.error(problem.hint(format!(
                "move it with `mill up --domain SERVICE={host}`, or remove it with `mill up --no-domain`"
            )));
        }
    }

    /// Returns the key of the service that a request names, or else of the web service.
    fn service_for(&self, request: &DomainRequest, at: Span) -> Result<String, Box<RawDiagnostic>> {
        // An environment's domain is no reason to refuse a deploy of other services.
        let mut services = if self.model.domains.is_some() {
            self.model.services()
        } else {
            self.model.all_services().collect()
        };
        services.retain(|(key, service)| !lifecycle::is_task(self.model, key, service));
        let found = match &request.service {
            Some(name) => services.iter().map(|(key, _)| *key).find(|key| names::of(key) == names::of(name)),
            // With only some services selected, the right one may be missing.
            None => web_service(self.model.all_services().collect())
                .filter(|web| services.iter().any(|(key, _)| key == web))
                .or_else(|| web_service(services.clone()).filter(|_| self.model.left_out.is_empty())),
        };
        found.map(str::to_owned).ok_or_else(|| {
            let message = match &request.service {
                Some(name) => {
                    format!("the domain names {}, which isn't a service of this deploy", quote(name))
                }
                None => format!("it is unclear which service is to serve {}", request.host),
            };
            let keys: Vec<&str> = services.iter().map(|(key, _)| *key).collect();
            let place = if self.model.domains.is_some() { "--domain" } else { "domain:" };
            let hint = format!("write `{place} SERVICE={}` with one of: {}", request.host, keys.join(", "));
            Box::new(
                RawDiagnostic::new(Code::BadValue, at, message)
                    .because("a domain routes to exactly one service")
                    .hint(hint),
            )
        })
    }

    pub(super) fn has_domain(&self, workload: &Workload<'_>) -> bool {
        self.domains.iter().any(|domain| domain.service.as_str() == names::of(workload.name))
    }

    /// Adds the service's domains, except those for which the file has a route of its own.
    pub(super) fn domain_routes(&self, workload: &mut Workload<'_>) {
        let name = names::of(workload.name);
        let written: Vec<Line> = workload.lines.iter().filter(|line| line.name == "route").cloned().collect();
        for domain in self.domains.iter().filter(|domain| domain.service.as_str() == name) {
            let is_same = |line: &Line| {
                line.name == "route"
                    && line.values.iter().any(|host| host.eq_ignore_ascii_case(&text(&domain.host)))
                    && line.fields.iter().all(|field| field.name != "path")
            };
            if !workload.lines.iter().any(is_same) {
                let port = domain.port.map(NonZeroU16::get).or_else(|| http_port(workload.service));
                let route = Line::new("route", workload.service.key).text(&domain.host);
                let line = proxies::to_port(workload, route, port);
                // A site that is deployed without the guards stays open, and the cluster warns of it.
                let stays_open = self.model.deployed.open_hosts.contains(&domain.host);
                let routes = if stays_open { vec![line] } else { with_guards(&line, &written) };
                workload.lines.extend(routes);
            }
        }
    }
}

/// Returns a domain's route, and one for each protected path. A path is protected if all of the file's routes for it are.
fn with_guards(root: &Line, written: &[Line]) -> Vec<Line> {
    let value = |line: &Line, name: &str| {
        line.fields.iter().find(|field| field.name == name).map(|field| field.values.concat())
    };
    let guards = |line: &Line| -> Vec<Line> {
        line.fields.iter().filter(|field| GUARDS.contains(&field.name.as_str())).cloned().collect()
    };
    let has_same_port = |line: &&Line| {
        value(line, "port")
            .zip(value(root, "port"))
            .is_none_or(|(own, other)| own == other || own.starts_with('"'))
    };

    let mut by_path: BTreeMap<Option<String>, Vec<&Line>> = BTreeMap::new();
    for line in written.iter().filter(has_same_port).filter(|line| value(line, "redirect").is_none()) {
        by_path.entry(value(line, "path").filter(|path| *path != text("/"))).or_default().push(line);
    }

    let mut routes = BTreeMap::from([(None, root.clone())]);
    for (path, lines) in by_path {
        if lines.iter().all(|line| !guards(line).is_empty() && line.values != root.values) {
            let mut route = root.clone().maybe("path", path.clone());
            route.fields.extend(lines.into_iter().take(1).flat_map(guards));
            routes.insert(path, route);
        }
    }
    routes.into_values().collect()
}

/// Returns the service that browsers talk to, if one stands out.
fn web_service<'a>(mut services: Vec<(&'a str, &Node)>) -> Option<&'a str> {
    if services.iter().any(|(_, service)| http_port(service).is_some()) {
        services.retain(|(key, service)| http_port(service).is_some() || WEB_NAMES.contains(key));
    }
    let rank = |(key, service): &(&str, &Node)| {
        let published: Vec<u16> = tcp_ports(service).filter_map(|(_, published)| published).collect();
        (
            published.contains(&HTTP) || published.contains(&HTTPS),
            service.get("x-mill.route").is_some(),
            WEB_NAMES.iter().rev().position(|name| name == key),
            !published.is_empty(),
        )
    };
    let best = services.iter().map(rank).max()?;
    let mut winners = services.iter().filter(|service| rank(service) == best);
    winners.next().filter(|_| winners.next().is_none()).map(|(key, _)| *key)
}

/// Returns the container's port for plain HTTP: the one that is published as 80, or else the first likely one.
fn http_port(service: &Node) -> Option<u16> {
    let as_http = tcp_ports(service).find(|(_, published)| *published == Some(HTTP));
    let likely = || tcp_ports(service).find(|(port, _)| is_likely_http(*port) && port % 1000 != HTTPS);
    as_http.or_else(likely).map(|(port, _)| port)
}

/// Lists the container's TCP ports, each with its published number.
fn tcp_ports(service: &Node) -> impl Iterator<Item = (u16, Option<u16>)> {
    let first = |text: &str| port_range(text).map(|range| *range.start());
    let ports = service.items("ports").iter().filter(|port| port.text_at("protocol") != "udp");
    let exposed =
        service.items("expose").iter().filter_map(move |port| first(port.text().trim_end_matches("/tcp")));
    ports
        .filter_map(move |port| Some((first(port.text_at("target"))?, first(port.text_at("published")))))
        .chain(exposed.map(|port| (port, None)))
}
