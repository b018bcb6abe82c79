//! Converts `network_mode`, `networks` and the DNS keys.

use std::collections::BTreeSet;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote};
use mill_model::spec::{DEFAULT_NETWORK, NetworkMode, SIDECAR_PREFIX};

use super::page::{Line, TRUE};
use super::{Converter, Workload, names, unsupported};
use crate::Model;
use crate::model::network_owner;
use crate::tree::Node;

/// The reason and the remedy for a key that needs private mode.
pub(super) const SHARED_NETWORK: &str = "containers in mapped mode share their node's network";
pub(super) const USE_PRIVATE_MODE: &str = "write `x-mill: {network: private}` at the top of the file";

/// Sidecars that may stand between one and its owner. A longer chain is taken for a cycle.
const SIDECAR_CHAIN_MAX: usize = 8;

/// The keys of a service with the fields that they become.
const DNS_KEYS: [(&str, &str); 3] =
    [("dns", "dns"), ("dns_search", "dns-search"), ("dns_opt", "dns-options")];

/// Returns a service's network mode: its own, else that of the project. A sidecar of a service in host mode is in host mode too.
pub(super) fn mode_of(model: &Model, name: &str, service: &Node) -> NetworkMode {
    match owner_of(model, service).map(|(name, owner)| own_mode(model, name, owner)) {
        Some(NetworkMode::Private) => NetworkMode::Service,
        Some(NetworkMode::Host) => NetworkMode::Host,
        _ => own_mode(model, name, service),
    }
}

/// Returns true if services are in mapped mode only because they were deployed so.
pub(super) fn keeps_mapped_mode(model: &Model) -> bool {
    let is_kept = |(name, service): (&str, &Node)| {
        named_mode(service).is_none() && mode_of(model, name, service) == NetworkMode::Mapped
    };
    named_mode(&model.tree).is_none()
        && !model.deployed.lacks_private_mode
        && model.services().into_iter().any(is_kept)
}

fn own_mode(model: &Model, name: &str, service: &Node) -> NetworkMode {
    let by_default = || model.deployed.default_mode(names::of(name).parse().ok().as_ref());
    let of_project = named_mode(&model.tree).unwrap_or_else(by_default);
    named_mode(service).unwrap_or(match service.text_at("network_mode") {
        "none" => NetworkMode::None,
        "host" if of_project != NetworkMode::Mapped => NetworkMode::Host,
        _ => of_project,
    })
}

/// Returns the service whose network one uses, also through other sidecars.
fn owner_of<'a>(model: &'a Model, service: &'a Node) -> Option<(&'a str, &'a Node)> {
    let all = model.tree.get("services")?.map()?;
    let next = |service: &'a Node| {
        let name = network_owner(all, service.text_at("network_mode"))?;
        Some((name, all.get(name)?))
    };
    let chain = std::iter::successors(next(service), |(_, owner)| next(owner)).take(SIDECAR_CHAIN_MAX);
    chain.last().filter(|(_, owner)| !owner.text_at("network_mode").contains(':'))
}

fn named_mode(node: &Node) -> Option<NetworkMode> {
    NetworkMode::WORDS
        .into_iter()
        .find(|(word, _)| *word == node.text_at("x-mill.network"))
        .map(|(_, mode)| mode)
}

impl Converter<'_> {
    /// Only `network` and `lifecycle` are read at the top. Files keep the anchors of their services' `x-mill` there.
    pub(super) fn check_project_mode(&mut self) {
        let tree = &self.model.tree;
        if let Some(node) = tree.get("x-mill.network").filter(|_| named_mode(tree).is_none()) {
            let problem = RawDiagnostic::new(
                Code::BadChoice,
                node.span,
                format!("`network` can't be {}", quote(node.text())),
            );
            self.error(
                problem
                    .because("it is the network mode of the project's services")
                    .hint("write `private` or `mapped`"),
            );
        }
    }

    pub(super) fn networks(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let origin = service.get("network_mode").map_or(service.key, |node| node.span);
        let mode = match owner_of(self.model, service) {
            Some((owner, _)) if workload.network == NetworkMode::Service => {
                format!("{SIDECAR_PREFIX}{}", names::of(owner))
            }
            Some(_) if workload.network == NetworkMode::Host => workload.network.word().to_owned(),
            owner if service.text_at("network_mode").contains(':') => {
                return self.refuse_sidecar(service, owner.is_some());
            }
            _ => workload.network.word().to_owned(),
        };
        workload.lines.extend(
            (workload.network != NetworkMode::Mapped).then(|| Line::new("network", origin).text(&mode)),
        );
        if workload.network != NetworkMode::Private {
            return;
        }
        let named: Vec<Line> =
            service.entries("networks").map(|(key, used)| self.join(workload, key, Some(used))).collect();
        if named.is_empty() {
            let default = self.join(workload, DEFAULT_NETWORK, None);
            workload.lines.extend((!default.fields.is_empty()).then_some(default));
        }
        workload.lines.extend(named);
        for (key, field) in DNS_KEYS {
            let items = service.items(key).iter().filter(|item| !item.text().is_empty());
            workload.lines.extend(items.map(|item| Line::new(field, item.span).text(item.text())));
        }
        if let Some(mode) = service.get("deploy.endpoint_mode").filter(|mode| mode.text() == "dnsrr") {
            workload.add(Line::new("dns-round-robin", mode.span).value(TRUE));
        }
    }

    fn refuse_sidecar(&mut self, service: &Node, has_owner: bool) {
        let Some(mode) = service.get("network_mode") else { return };
        let problem = unsupported(mode.span, format!("`network_mode` can't be {}", quote(mode.text())));
        self.error(if has_owner {
            problem.because("that service isn't in private mode").hint(USE_PRIVATE_MODE)
        } else {
            problem
                .because("it doesn't refer to a service of this project that has its own network")
                .hint("write `service:NAME`")
        });
    }

    fn join(&self, workload: &Workload<'_>, key: &str, used: Option<&Node>) -> Line {
        let service = workload.service;
        let definition = self.model.tree.get("networks").and_then(|all| all.child(key));
        let shared = definition.and_then(|network| self.shared_name(key, network));
        let origin = used.map_or(service.key, |used| used.key);
        let line =
            Line::new("join", origin).text(shared.unwrap_or(key)).maybe("shared", shared.map(|_| TRUE));
        let mut line =
            line.maybe("internal", definition.filter(|network| network.is_set("internal")).map(|_| TRUE));
        // The service's `alias` has its names without a dot.
        let dotted =
            [workload.name, service.text_at("container_name")].into_iter().filter(|name| name.contains('.'));
        let mut known = BTreeSet::new();
        let aliases = used.into_iter().flat_map(|used| used.items("aliases")).map(Node::text).chain(dotted);
        let aliases = aliases
            .filter(|alias| known.insert(alias.to_lowercase()))
            .fold(Line::new("alias", origin), Line::text);
        line.fields.extend((!aliases.values.is_empty()).then_some(aliases));
        line
    }

    /// Returns the name by which Docker knows a network, unless it is the project's own. Outside production, only an
    /// external network is shared: every environment reads the same `name`.
    fn shared_name<'n>(&self, key: &'n str, network: &'n Node) -> Option<&'n str> {
        let is_external =
            network.is_set("external") || network.get("external").is_some_and(|it| it.map().is_some());
        if !is_external && self.model.production().is_some() {
            return None;
        }
        let named = ["external.name", "name"]
            .map(|path| network.text_at(path))
            .into_iter()
            .find(|name| !name.is_empty());
        named.or(is_external.then_some(key)).filter(|name| *name != format!("{}_{key}", self.model.name))
    }
}
