//! Checks the targets of clients that reach services by service addresses and by routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddrV4};

use mill_control::leader::DownNodes;
use mill_control::rotation::Rotation;
use mill_control::{ingress, services};
use mill_fsm::Cluster;
use mill_model::outage::Reachability;
use mill_model::{Phase, Workload};

use super::World;

type Places = BTreeMap<Workload, BTreeSet<SocketAddrV4>>;

impl World {
    /// A service whose clients are led elsewhere than to its healthy replicas, or not to all of them.
    pub(super) fn misled(&self, cluster: &Cluster, down: &DownNodes) -> Option<String> {
        let healthy = self.healthy(cluster, down);
        let differs = |what: &str, service: &Workload, places: &BTreeSet<SocketAddrV4>| {
            let right = healthy.get(service).cloned().unwrap_or_default();
            (*places != right).then(|| format!("{what} of {service} lead to {places:?} and not to {right:?}"))
        };
        let outages = down.iter().map(|node| (*node, Reachability::Unreachable.into())).collect();
        let rotation = if down.is_empty() { Rotation::default() } else { Rotation::healthy_only(outages) };
        let by_address = services::table(cluster, &rotation);
        let by_address =
            by_address.iter().filter(|(port, _)| port.port.is_some()).find_map(|(port, places)| {
                let (service, _) = cluster.addresses.iter().find(|(_, address)| **address == port.address)?;
                differs("addresses", service, places)
            });
        let routes = ingress::table(cluster, &rotation);
        let mut paths = routes.hosts.values().flat_map(|host| host.paths.values());
        by_address.or_else(|| paths.find_map(|path| differs("routes", &path.service, &path.replicas)))
    }

    /// Returns the addresses of the healthy replicas, as known to their own machines.
    fn healthy(&self, cluster: &Cluster, down: &DownNodes) -> Places {
        let mut places = Places::new();
        for machine in self.machines().filter(|machine| !down.contains(&machine.id)) {
            let node = cluster.nodes.get(&machine.id).map(mill_fsm::Node::address);
            let (Some(daemon), Some(IpAddr::V4(address))) = (&machine.daemon, node) else { continue };
            for status in daemon.agent.node.statuses().filter(|status| status.phase == Phase::Healthy) {
                let container = machine.runtime.containers.get(&(status.id.clone(), status.incarnation));
                let Some(container) = container.filter(|container| container.is_running()) else { continue };
                let service = places.entry(container.assignment.workload.clone()).or_default();
                service.extend(status.ports.iter().map(|port| SocketAddrV4::new(address, port.mapped.get())));
            }
        }
        places
    }
}
