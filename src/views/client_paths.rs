//! Judges whether clients still find a service after a node or a zone fails: by a host name, or at a published port.

use std::net::IpAddr;

use mill_control::domains::{candidates, candidates_for_all, only_node, unnamed_nodes};
use mill_control::leader::DownNodes;
use mill_fsm::domain::Domain;
use mill_fsm::{Cluster, Node};
use mill_model::availability::{FailureCause, FailureOutcome, ZoneCause};
use mill_model::node::public_address;
use mill_model::route::{ANY_HOST, PublishedPort};
use mill_model::{NodeName, ServiceSpec};

const FOLLOWS: &str = "unless your DNS provider or load balancer follows the nodes";

/// Lists the failures after which a service runs, but its clients don't reach it.
pub(crate) fn causes(cluster: &Cluster, down: &DownNodes, spec: &ServiceSpec) -> Vec<FailureCause> {
    let mut causes = vec![];
    for (name, domain) in spec.routes.iter().filter_map(|route| cluster.domain_of(&route.host)) {
        causes.extend(domain_cause(cluster, down, name, domain));
    }
    for port in &spec.listen {
        if let Some(node) = only_node_of(cluster, port) {
            causes.push(stops(
                vec![node.facts.name.clone()],
                format!("{} publishes port {} only at that node's address", spec.name, port.at),
                "publish it without an address, so that every node opens it",
            ));
        }
    }
    causes
}

/// As [`causes`], for the loss of each zone.
pub(crate) fn zone_causes(cluster: &Cluster, down: &DownNodes, spec: &ServiceSpec) -> Vec<ZoneCause> {
    let mut causes = vec![];
    for zone in cluster.zones() {
        let inside = cluster.nodes_in(zone);
        let mut add = |reason: String, remedy: &str| {
            let (zones, remedy) = (vec![zone.clone()], remedy.to_owned());
            causes.push(ZoneCause { zones, outcome: FailureOutcome::Stops, reason, remedy });
        };

        for (name, domain) in spec.routes.iter().filter_map(|route| cluster.domain_of(&route.host)) {
            let mut all = candidates_for_all(cluster, &domain.settings);
            all.retain(|(node, _)| !down.contains(&node.facts.id));
            let lost = || all.iter().filter(|(node, _)| inside.contains(&node.facts.id));
            if domain.failure.is_some() && lost().any(|(_, address)| domain.published.contains(address)) {
                add(
                    format!("the DNS records of {name} aren't being updated"),
                    "`mill status` shows the cause",
                );
            } else if !all.is_empty() && lost().count() == all.len() {
                add(
                    format!("no node that is up in another zone has an address for {name}"),
                    "give nodes in other zones a public address, and add it with `mill domain add --address`",
                );
            }
        }

        let is_lost = |address: &IpAddr| {
            inside
                .iter()
                .filter_map(|id| cluster.nodes.get(id))
                .any(|node| addresses_of(node).contains(address))
        };
        for port in spec.listen.iter().filter(|port| outside_addresses(port).next().is_some()) {
            if outside_addresses(port).all(is_lost) {
                add(
                    format!("{} publishes port {} only at addresses in that zone", spec.name, port.at),
                    "publish it without an address, so that every node opens it",
                );
            }
        }
    }
    causes
}

/// Lists the ways to a service that Mill can't judge.
pub(crate) fn unknowns(cluster: &Cluster, spec: &ServiceSpec) -> Vec<String> {
    let mut unknown = vec![];
    for host in spec.routes.iter().map(|route| route.host.as_str()).filter(|host| *host != ANY_HOST) {
        match cluster.domain_of(host) {
            None => unknown.push(format!(
                "clients of {host} may be sent to a dead node, {FOLLOWS}; `mill domain add {host}` does"
            )),
            Some((name, domain)) if published_nodes(cluster, domain).is_empty() => {
                unknown.push(format!("the records of {name} may lead to no node; see `mill domain list`"));
            }
            Some((name, _)) if name != host => unknown.push(format!(
                "{name} doesn't cover {host} if that has a DNS record of its own; `mill domain add {host}` makes sure"
            )),
            Some(_) => {}
        }
    }

    let mut is_on_all_nodes = spec.routes.iter().any(|route| route.host == ANY_HOST);
    for port in spec.listen.iter().filter(|port| only_node_of(cluster, port).is_none()) {
        let (service, at) = (&spec.name, port.at);
        if outside_addresses(port).next().is_some() {
            unknown.push(format!(
                "{service} publishes port {at} only at some addresses, which may fail with their node"
            ));
        } else if port.loopback || !port.addresses.is_empty() {
            unknown.push(format!(
                "a proxy in front of the loopback port {at} of {service} may fail with its node"
            ));
        } else {
            is_on_all_nodes = true;
        }
    }
    let follows_nodes = |domain: &Domain| {
        domain.failure.is_none()
            && !domain.published.is_empty()
            && only_node(cluster, &domain.settings, &DownNodes::new()).is_none()
    };
    if is_on_all_nodes
        && spec.routes.iter().all(|route| route.host == ANY_HOST)
        && !cluster.domains.values().any(follows_nodes)
    {
        unknown.push(format!(
            "clients that use a node's address lose that node, {FOLLOWS}; see `mill domain add`"
        ));
    }
    unknown
}

/// Returns the reason for which a domain's records don't follow the nodes.
pub(crate) fn domain_problem(cluster: &Cluster, domain: &Domain) -> Option<String> {
    if domain.failure.is_some() {
        return domain.failure.clone();
    }
    let settings = &domain.settings;
    let has_left = settings.node_addresses.iter().any(|it| cluster.node_named(&it.node).is_none());
    let unnamed: Vec<&str> = unnamed_nodes(cluster, settings).into_iter().map(NodeName::as_str).collect();
    if has_left && !unnamed.is_empty() {
        return Some(format!(
            "it has addresses of removed nodes, and none for {}; run `mill domain add` with the present `--address` list",
            unnamed.join(", ")
        ));
    }
    candidates(cluster, settings)
        .is_empty()
        .then(|| "no node has an address that clients can reach".to_owned())
}

fn domain_cause(cluster: &Cluster, down: &DownNodes, name: &str, domain: &Domain) -> Option<FailureCause> {
    if domain.failure.is_some() {
        let nodes = published_nodes(cluster, domain);
        let reason = format!("the DNS records of {name} aren't being updated");
        return (!nodes.is_empty()).then(|| stops(nodes, reason, "`mill status` shows the cause"));
    }
    let node = only_node(cluster, &domain.settings, down)?;
    Some(stops(
        vec![node.facts.name.clone()],
        format!("no other node that is up has an address for {name}"),
        "give more nodes a public address, and name it with `mill domain add --address` if they don't know it",
    ))
}

fn published_nodes(cluster: &Cluster, domain: &Domain) -> Vec<NodeName> {
    let all = candidates(cluster, &domain.settings);
    let is_published = |node: &&Node| {
        all.iter().any(|(it, address)| it.facts.id == node.facts.id && domain.published.contains(address))
    };
    cluster.nodes.values().filter(is_published).map(|node| node.facts.name.clone()).collect()
}

/// Returns the node that has every address at which a port is open to other machines.
fn only_node_of<'a>(cluster: &'a Cluster, port: &PublishedPort) -> Option<&'a Node> {
    outside_addresses(port).next()?;
    cluster
        .nodes
        .values()
        .find(|node| outside_addresses(port).all(|address| addresses_of(node).contains(address)))
}

fn addresses_of(node: &Node) -> [IpAddr; 2] {
    [node.facts.advertise, public_address(&node.labels, node.facts.advertise)]
}

fn outside_addresses(port: &PublishedPort) -> impl Iterator<Item = &IpAddr> {
    port.addresses.iter().filter(|address| !address.is_loopback())
}

fn stops(nodes: Vec<NodeName>, reason: String, remedy: &str) -> FailureCause {
    FailureCause { nodes, outcome: FailureOutcome::Stops, reason, remedy: remedy.to_owned() }
}
