//! Chooses the addresses for the records of a domain: those of the nodes that serve clients.
//!
//! # Why
//! - **A drained node is left out,** so that it can be rebooted once resolvers have dropped its address.
//! - **The set is never empty.** Resolvers keep a negative answer for much longer than the TTL.
//! - **Nor is its IPv4 part,** if a node has such an address. Many clients have no IPv6.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use mill_fsm::domain::Domain;
use mill_fsm::{Cluster, Node};
use mill_model::domain::{DEFAULT_TTL_SECONDS, DomainSettings};
use mill_model::issuer::DnsProvider;
use mill_model::networks::is_reachable;
use mill_model::node::public_address;
use mill_model::{NodeId, NodeName, Timestamp};

/// Cloudflare's other plans refuse less than 60 s, which `mill domain add` then reports.
const CLOUDFLARE_ENTERPRISE_TTL_MIN: u32 = 30;

/// Returns every address that a domain may get, with its node.
pub fn candidates<'a>(cluster: &'a Cluster, settings: &DomainSettings) -> Vec<(&'a Node, IpAddr)> {
    let named = &settings.node_addresses;
    let members = cluster.nodes.values().filter(|node| node.is_member);
    let mut all: Vec<_> = members
        .map(|node| (node, public_address(&node.labels, node.facts.advertise)))
        .filter(|(_, address)| is_reachable(address))
        .filter(|(_, address)| named.iter().all(|it| it.address.is_ipv4() != address.is_ipv4()))
        .collect();
    // Clients on the internet can't reach the other nodes of such a cluster.
    if all.iter().any(|(_, address)| !is_private(*address)) {
        all.retain(|(_, address)| !is_private(*address));
    }
    all.extend(named.iter().filter_map(|it| Some((cluster.node_named(&it.node)?, it.address))));
    all
}

/// Returns the addresses that a domain should have. A node in `settling` has just returned: it keeps an address, and gets no new one.
pub fn wanted(
    cluster: &Cluster,
    domain: &Domain,
    unreachable: &BTreeSet<NodeId>,
    settling: &BTreeSet<NodeId>,
) -> BTreeSet<IpAddr> {
    let all = candidates(cluster, &domain.settings);
    let mut up = all.clone();
    up.retain(|(node, _)| !unreachable.contains(&node.facts.id));
    let is_ready = |(node, address): &&(&Node, IpAddr)| {
        !node.drains && (!settling.contains(&node.facts.id) || domain.published.contains(address))
    };
    let ready: BTreeSet<IpAddr> = up.iter().filter(is_ready).map(|(_, address)| *address).collect();
    let all_up: BTreeSet<IpAddr> = up.iter().map(|(_, address)| *address).collect();
    let choices = [ready, all_up, domain.published.clone()];

    let mut wanted = choices.iter().find(|set| !set.is_empty()).cloned().unwrap_or_default();
    let is_ipv4 = |address: &&IpAddr| address.is_ipv4() && all.iter().any(|(_, own)| own == *address);
    if let Some(set) = choices.iter().find(|set| set.iter().any(|address| is_ipv4(&address))) {
        wanted.extend(set.iter().filter(is_ipv4));
    }
    wanted
}

/// Returns the candidates on which all clients can rely: those for IPv4, if there are any.
pub fn candidates_for_all<'a>(cluster: &'a Cluster, settings: &DomainSettings) -> Vec<(&'a Node, IpAddr)> {
    let mut all = candidates(cluster, settings);
    if all.iter().any(|(_, address)| address.is_ipv4()) {
        all.retain(|(_, address)| address.is_ipv4());
    }
    all
}

/// Returns the TTL that a domain's records get. Cloudflare refuses a shorter one, or reads 1 as 300 s.
pub fn ttl_seconds(cluster: &Cluster, settings: &DomainSettings) -> u32 {
    let is_cloudflare = cluster.certificates.issuer.dns_provider == Some(DnsProvider::Cloudflare);
    if is_cloudflare && settings.ttl_seconds < CLOUDFLARE_ENTERPRISE_TTL_MIN {
        DEFAULT_TTL_SECONDS
    } else {
        settings.ttl_seconds
    }
}

/// Lists the nodes that get no record, because the settings name the addresses of others.
pub fn unnamed_nodes<'a>(cluster: &'a Cluster, settings: &DomainSettings) -> Vec<&'a NodeName> {
    let named = &settings.node_addresses;
    let all = candidates(cluster, settings);
    let is_left_out = |node: &&Node| {
        node.is_member && !named.is_empty() && all.iter().all(|(other, _)| other.facts.id != node.facts.id)
    };
    cluster.nodes.values().filter(is_left_out).map(|node| &node.facts.name).collect()
}

/// Returns the node that a name depends on, if no other one that is up has an address for its clients.
pub fn only_node<'a>(
    cluster: &'a Cluster,
    settings: &DomainSettings,
    down: &BTreeSet<NodeId>,
) -> Option<&'a Node> {
    let mut all = candidates_for_all(cluster, settings);
    all.retain(|(node, _)| !down.contains(&node.facts.id));
    let (first, _) = all.first()?;
    all.iter().all(|(node, _)| node.facts.id == first.facts.id).then_some(first)
}

/// Lists the domains whose clients may still be sent to a drained node, although another node could serve them.
pub fn leading_to<'a>(
    cluster: &'a Cluster,
    down: &BTreeSet<NodeId>,
    node: NodeId,
    now: Timestamp,
) -> Vec<&'a str> {
    let leads_there = |domain: &Domain| {
        let all = candidates(cluster, &domain.settings);
        let mut own = all.iter().filter(|(it, _)| it.facts.id == node).peekable();
        let has_other = candidates_for_all(cluster, &domain.settings)
            .iter()
            .any(|(it, _)| it.facts.id != node && !it.drains && !down.contains(&it.facts.id));
        let expires_at =
            domain.withdrawn_at.after(Duration::from_secs(ttl_seconds(cluster, &domain.settings).into()));
        has_other
            && own.peek().is_some()
            && (now < expires_at || own.any(|(_, address)| domain.published.contains(address)))
    };
    cluster.domains.iter().filter(|(_, domain)| leads_there(domain)).map(|(name, _)| name.as_str()).collect()
}

fn is_private(address: IpAddr) -> bool {
    match address {
        // 100.64.0.0/10 is for carrier-grade NAT (RFC 6598), and Tailscale uses it.
        IpAddr::V4(it) => it.is_private() || it.is_link_local() || matches!(it.octets(), [100, 64..128, ..]),
        IpAddr::V6(it) => it.is_unique_local() || it.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use mill_model::domain::NodeAddress;

    use super::*;
    use crate::leader::tests::World;

    fn cluster(addresses: [&str; 3]) -> Cluster {
        let mut world = World::new();
        world.join(2, 1024, &[]);
        world.join(3, 1024, &[]);
        for (id, address) in (1..).zip(addresses) {
            world.cluster.nodes[&NodeId(id)].facts.advertise = address.parse().unwrap();
        }
        world.cluster
    }

    fn domain() -> Domain {
        let settings = DomainSettings { ttl_seconds: 60, node_addresses: [].into() };
        Domain {
            settings,
            published: [].into(),
            uncertain: [].into(),
            withdrawn_at: Timestamp(0),
            failure: None,
        }
    }

    fn addresses(cluster: &Cluster, domain: &Domain, unreachable: &[u64], settling: &[u64]) -> String {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let all = wanted(cluster, domain, &ids(unreachable), &ids(settling));
        all.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn records_follow_the_serving_nodes_and_are_never_empty() {
        let mut cluster = cluster(["192.0.2.1", "192.0.2.2", "10.0.0.3"]);
        let mut domain = domain();
        assert_eq!(addresses(&cluster, &domain, &[], &[]), "192.0.2.1 192.0.2.2");
        assert_eq!(addresses(&cluster, &domain, &[], &[2]), "192.0.2.1");

        domain.published = ["192.0.2.2".parse().unwrap()].into();
        assert_eq!(addresses(&cluster, &domain, &[1], &[2]), "192.0.2.2");
        assert_eq!(addresses(&cluster, &domain, &[1, 2], &[]), "192.0.2.2");
        cluster.nodes[&NodeId(1)].drains = true;
        assert_eq!(addresses(&cluster, &domain, &[], &[]), "192.0.2.2");
        assert_eq!(addresses(&cluster, &domain, &[2], &[]), "192.0.2.1");

        let node = cluster.nodes[&NodeId(3)].facts.name.clone();
        domain.settings.node_addresses =
            [NodeAddress { node, address: "2001:db8::3".parse().unwrap() }].into();
        assert_eq!(addresses(&cluster, &domain, &[], &[]), "192.0.2.2 2001:db8::3");
        assert_eq!(addresses(&cluster, &domain, &[2], &[]), "192.0.2.1 2001:db8::3");
        assert_eq!(addresses(&cluster, &domain, &[1, 2], &[]), "192.0.2.2 2001:db8::3");
        assert_eq!(addresses(&cluster, &domain, &[3], &[]), "192.0.2.2");
    }

    #[test]
    fn reboot_waits_for_the_withdrawal_and_one_ttl() {
        let mut cluster = cluster(["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
        let published = ["10.0.0.2".parse().unwrap()].into();
        cluster.domains.insert("a.test".to_owned(), Domain { published, ..domain() });
        let waits = |node, down: &[u64], seconds: u64| {
            let down = down.iter().copied().map(NodeId).collect();
            !leading_to(&cluster, &down, NodeId(node), Timestamp(seconds * 1000)).is_empty()
        };
        assert_eq!(
            [waits(1, &[], 59), waits(1, &[], 60), waits(2, &[], 60), waits(2, &[1, 3], 0)],
            [true, false, true, false]
        );
    }
}
