//! Converts `ports` and `expose`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, text};
use mill_model::compose::CHOSEN_PORTS;
use mill_model::limits::PORTS_MAX;
use mill_model::spec::NetworkMode;

use super::networks::USE_PRIVATE_MODE;
use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, unsupported};
use crate::Model;
use crate::short_forms::port_range;
use crate::tree::Node;

const HTTP: u16 = 80;
const HTTPS: u16 = 443;

/// The ports of a longer range aren't declared: a media server opens them only for its calls.
const DECLARED_RANGE_MAX: usize = 16;

const NAME_IT: &str = "`x-mill: {route: shop.example.com}` serves a name with HTTPS";

#[derive(Clone, Copy)]
struct Port<'a> {
    number: u16,
    is_udp: bool,
    /// Its number on the nodes.
    published: Option<u16>,
    /// The length of the range that it begins.
    count: usize,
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
        self.choose_numbers(workload.name, &mut ports);
        let mut ranges = vec![];
        if workload.network == NetworkMode::Private {
            (ranges, ports) = split_ranges(&ports);
        }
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
        let all: Vec<_> = ports.into_iter().chain(ranges).collect();
        for port in all.iter().filter(|port| published.insert(port.mapping())) {
            let addresses = addresses(all.iter().filter(|other| other.mapping() == port.mapping()));
            workload.lines.extend(self.publish(port, &addresses, workload));
        }
    }

    /// Publishes the ports that have no number on the nodes, if the service has Docker's defaults.
    fn choose_numbers(&mut self, service: &str, ports: &mut [Port<'_>]) {
        let deployed = self.model.defaults(service);
        // Projects that are deployed at the same time begin at different ports.
        let seed =
            self.model.name.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        let mut candidates = CHOSEN_PORTS.skip(seed % CHOSEN_PORTS.len()).chain(CHOSEN_PORTS);
        for port in ports.iter_mut().filter(|port| port.published.is_none()) {
            let key = format!("{}/{}", port.number, if port.is_udp { "udp" } else { "tcp" });
            port.published = match &deployed {
                Some(defaults) => defaults.chosen_ports.get(&key).copied(),
                None => candidates.find(|number| self.taken_ports.insert(*number)),
            };
        }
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
            count: 1,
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
            .map(|number| Port { number, is_udp, published: None, count: 1, address: "", origin: node.span })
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

    /// `addresses` are the only ones at which the port is open. Empty: all.
    fn publish(&mut self, port: &Port<'_>, addresses: &[IpAddr], workload: &Workload<'_>) -> Option<Line> {
        let (service, network) = (workload.service, workload.network);
        let (published, origin) = (port.published?, port.origin);
        let is_loopback = addresses == [Ipv4Addr::LOCALHOST];
        let has_route = service.get("x-mill.route").is_some() || self.has_domain(workload);
        let target = port.number.to_string();
        match (published, port.is_udp) {
            (HTTP | HTTPS, false) if has_route => None,
            (HTTP, false) if network == NetworkMode::Mapped => {
                if !is_loopback && !addresses.is_empty() {
                    let problem =
                        unsupported(origin, "port 80 can't be published on one address in mapped mode");
                    self.error(
                        problem
                            .because("it becomes a route, which all addresses serve")
                            .hint(USE_PRIVATE_MODE),
                    );
                }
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
                let line = line.maybe("count", (port.count > 1).then(|| port.count.to_string()));
                let mut line = line.maybe("protocol", port.protocol());
                let only = addresses
                    .iter()
                    .fold(Line::new("address", origin), |only, it| only.text(&it.to_string()));
                line.fields.extend((!addresses.is_empty()).then_some(only));
                Some(line)
            }
        }
    }
}

/// Lists the ports that the cluster or the files publish already.
pub(super) fn taken(model: &Model) -> BTreeSet<u16> {
    let written = model
        .all_services()
        .flat_map(|(_, service)| service.items("ports"))
        .filter_map(|port| port.text_at("published").parse().ok());
    let kept = model.deployed.defaults.values().flat_map(|it| it.chosen_ports.values());
    written.chain(kept.chain(&model.deployed.taken_ports).copied()).collect()
}

/// Takes the long ranges out of a list, and returns the first port of each, and the other ports.
fn split_ranges<'a>(ports: &[Port<'a>]) -> (Vec<Port<'a>>, Vec<Port<'a>>) {
    let follows = |before: &Port<'_>, port: &Port<'_>| {
        let next = |number: u16| number.checked_add(1);
        (before.is_udp, before.address, next(before.number)) == (port.is_udp, port.address, Some(port.number))
            && before.published.and_then(next) == port.published
    };
    let (mut ranges, mut others) = (vec![], vec![]);
    for run in ports.chunk_by(follows) {
        match run {
            [first, ..] if run.len() > DECLARED_RANGE_MAX => ranges.push(Port { count: run.len(), ..*first }),
            _ => others.extend(run),
        }
    }
    (ranges, others)
}

/// Returns the only addresses at which the entries for one port open it. Empty: all.
fn addresses<'a>(entries: impl Iterator<Item = &'a Port<'a>>) -> Vec<IpAddr> {
    let written: Vec<_> =
        entries.map(|port| port.address.parse().ok().filter(|it: &IpAddr| !it.is_unspecified())).collect();
    match written.first() {
        Some(Some(_)) if written.iter().flatten().all(IpAddr::is_loopback) => {
            vec![Ipv4Addr::LOCALHOST.into()]
        }
        _ => written.into_iter().collect::<Option<_>>().unwrap_or_default(),
    }
}

impl Port<'_> {
    /// Returns what the entries for its addresses have in common.
    const fn mapping(&self) -> (Option<u16>, u16, usize, bool) {
        (self.published, self.number, self.count, self.is_udp)
    }

    fn protocol(&self) -> Option<String> {
        self.is_udp.then(|| text("udp"))
    }
}

fn bad_port(node: &Node) -> RawDiagnostic {
    RawDiagnostic::new(Code::BadValue, node.span, "this isn't a valid port")
        .hint("write a number from 1 to 65535")
}
