//! Converts `ports`, `expose` and `network_mode`, and points out the host names of other proxies.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote, text};
use mill_model::limits::PORTS_MAX;
use mill_model::spec::NetworkMode;

use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, unsupported};
use crate::short_forms::port_range;
use crate::tree::Node;

const HTTP: u16 = 80;
const HTTPS: u16 = 443;
const NAME_IT: &str = "`x-mill: {route: shop.example.com}` serves a name with HTTPS";

#[derive(Clone, Copy)]
struct Port<'a> {
    number: u16,
    is_udp: bool,
    /// Its number on the nodes.
    published: Option<u16>,
    address: &'a str,
    origin: Span,
}

impl Converter<'_> {
    pub(super) fn ports(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        // Docker publishes no port of a container without a network.
        if workload.network == NetworkMode::None {
            return;
        }
        if let Some(ports) =
            service.get("ports").filter(|ports| workload.network == NetworkMode::Service && ports.count() > 0)
        {
            let problem = unsupported(ports.key, "a service that uses another's network can't publish ports");
            return self.error(problem.hint("move them to the service that `network_mode` names"));
        }
        // Docker discards them in host mode, where the program binds the node's ports.
        let written = if workload.network == NetworkMode::Host { &[] } else { service.items("ports") };
        let mut ports: Vec<Port<'_>> = written.iter().filter_map(|port| self.published_port(port)).collect();
        let room = PORTS_MAX.saturating_sub(ports.len());
        // A port that doesn't fit is reached without being declared.
        let exposed = service.items("expose").iter().flat_map(|port| self.exposed_ports(port, room));
        ports.extend(exposed.take(room));
        if workload.network != NetworkMode::Host && self.is_on_host_network(service) {
            ports.iter_mut().for_each(|port| port.published = Some(port.number));
        }
        // The first port decides whether the service is ready, and an HTTPS port may have no certificate yet.
        ports.sort_by_key(|port| (port.is_udp, port.published == Some(HTTPS)));
        let (mut declared, mut published) = (BTreeSet::new(), BTreeSet::new());
        for port in ports.iter().filter(|port| declared.insert((port.number, port.is_udp))) {
            workload.add(
                Line::new("port", port.origin)
                    .value(port.number.to_string())
                    .maybe("protocol", port.protocol()),
            );
        }
        for port in ports.iter().filter(|port| published.insert((port.published, port.number, port.is_udp))) {
            workload.lines.extend(self.publish(port, service, workload.network));
        }
        self.warn_of_proxies(service);
    }

    fn published_port<'n>(&mut self, node: &'n Node) -> Option<Port<'n>> {
        let first = |key| port_range(node.text_at(key)).map(|range| *range.start());
        let published = first("published");
        let is_right = published.is_some() || ["", "0"].contains(&node.text_at("published"));
        let Some(number) = first("target").filter(|_| is_right) else {
            self.error(bad_port(node));
            return None;
        };
        Some(Port {
            number,
            is_udp: node.text_at("protocol") == "udp",
            published,
            address: node.text_at("host_ip"),
            origin: node.span,
        })
    }

    fn exposed_ports(&mut self, node: &Node, most: usize) -> Vec<Port<'static>> {
        let (numbers, protocol) = node.text().split_once('/').unwrap_or((node.text(), "tcp"));
        // Docker takes `8080:80` here too, and publishes nothing.
        let Some(numbers) = numbers.rsplit(':').next().and_then(port_range) else {
            self.error(bad_port(node));
            return vec![];
        };
        let is_udp = protocol.eq_ignore_ascii_case("udp");
        numbers
            .take(most)
            .map(|number| Port { number, is_udp, published: None, address: "", origin: node.span })
            .collect()
    }

    /// Returns true for a service with `network_mode: host` that runs in mapped mode.
    fn is_on_host_network(&mut self, service: &Node) -> bool {
        let Some(mode) = service.get("network_mode").filter(|mode| mode.text() == "host") else {
            return false;
        };
        let problem =
            differs(mode.span, "`network_mode: host` publishes only the ports of `ports` and `expose`");
        self.warning(
            problem
                .because("mapped mode maps each port that a container binds")
                .hint("name them in `expose`, or add `x-mill: {network: host}` to the service"),
        );
        true
    }

    fn publish(&mut self, port: &Port<'_>, service: &Node, network: NetworkMode) -> Option<Line> {
        let (published, origin) = (port.published?, port.origin);
        let address = port.address.parse::<IpAddr>().ok();
        let is_loopback = address.is_some_and(|address| address.is_loopback());
        if !port.address.is_empty()
            && !is_loopback
            && !address.is_some_and(|address| address.is_unspecified())
        {
            let problem =
                unsupported(origin, format!("a port can't be published at {} alone", quote(port.address)));
            let hint = "remove the address; `allow-networks` of `listen` in `x-mill` limits its clients";
            self.error(
                problem.because("every node opens it, on all its addresses or on 127.0.0.1").hint(hint),
            );
        }
        let has_route = service.get("x-mill.route").is_some();
        let target = port.number.to_string();
        match (published, port.is_udp) {
            (HTTP | HTTPS, false) if has_route => None,
            (HTTP, false) if network == NetworkMode::Mapped => {
                let line =
                    Line::new("route", origin).text("*").field("port", target).field("websocket", TRUE);
                Some(line.maybe("allow-networks", is_loopback.then(|| text("127.0.0.0/8"))))
            }
            (HTTPS, false) if network == NetworkMode::Mapped => {
                let problem = differs(origin, "port 443 isn't published: Mill answers HTTPS there itself");
                self.warning(
                    problem
                        .because("all routes share this port")
                        .hint(format!("{NAME_IT}; `8443:{target}` passes TLS through")),
                );
                None
            }
            _ => {
                let line = Line::new("listen", origin).value(published.to_string()).field("port", target);
                let line = line.maybe("protocol", port.protocol());
                Some(line.maybe("address", is_loopback.then(|| text("127.0.0.1"))))
            }
        }
    }

    fn warn_of_proxies(&mut self, service: &Node) {
        let labels = service.entries("labels").chain(service.entries("deploy.labels"));
        let named = labels.chain(service.entries("environment")).find_map(|(name, value)| {
            let host = match name {
                "caddy" | "caddy_0" | "VIRTUAL_HOST" => value.text().rsplit("://").next()?,
                _ if name.starts_with("traefik.") => value.text().split_once("Host(`")?.1,
                _ => return None,
            };
            Some((host.split(['`', ',', ' ']).next().filter(|host| !host.is_empty())?, value.key))
        });
        if let Some((host, span)) = named.filter(|_| service.get("x-mill.route").is_none()) {
            let problem =
                differs(span, format!("{} isn't served: this name is for another proxy", quote(host)));
            self.warning(
                problem
                    .because("Mill has its own reverse proxy")
                    .hint(format!("`x-mill: {{route: {host}}}` serves it, with HTTPS")),
            );
        }
    }
}

impl Port<'_> {
    fn protocol(&self) -> Option<String> {
        self.is_udp.then(|| text("udp"))
    }
}

fn bad_port(node: &Node) -> RawDiagnostic {
    RawDiagnostic::new(Code::BadValue, node.span, "this isn't a valid port")
        .hint("write a number from 1 to 65535")
}
