//! Chooses the range of the container network, and assigns subnets to nodes and addresses to allocs.
//!
//! # Why
//! - **The range is chosen by the first deploy that needs it.** The routes of all nodes are known then, and a cluster without such
//!   containers reserves no addresses.
//! - **An alloc gets its address when it is placed.** So all nodes know whose address it is before the container starts.
//! - **Addresses are assigned in a cycle.** Caches and nodes with old tables may still lead to the previous owner of a free one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use mill_model::container_network::{SUBNET_PREFIX, addresses_after, free_range};
use mill_model::networks::overlap;
use mill_model::{AllocId, NodeId, Phase, ProjectSpec, Workload, WorkloadName};

use crate::alloc::Alloc;
use crate::cluster::Cluster;
use crate::rejected::{NetworkRefusal, Rejected};

impl Cluster {
    pub(super) fn prepare_container_network(&mut self, target: &ProjectSpec) -> Result<(), Rejected> {
        let is_needed = target.containers().any(|container| container.options.network.is_private());
        if !is_needed || self.settings.container_network.is_some() {
            return Ok(());
        }
        let used: Vec<Ipv4Net> = self.used_networks().map(|(network, _)| network).collect();
        self.set_container_network(free_range(&used).ok_or(NetworkRefusal::NoFreeRange)?)
    }

    pub(super) fn set_container_network(&mut self, range: Ipv4Net) -> Result<(), Rejected> {
        if self.settings.container_network == Some(range) {
            return Ok(());
        }
        if let Some((used, by)) = self.used_networks().find(|(used, _)| overlap(&range, used)) {
            return Err(NetworkRefusal::Overlap { range, used, by }.into());
        }
        if let Some(alloc) = self.allocs.values().find(|alloc| alloc.is_live() && alloc.address.is_some()) {
            return Err(NetworkRefusal::InUse(alloc.workload.clone()).into());
        }
        self.settings.container_network = Some(range);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.subnet = None;
                node.last_address = None;
            }
        }
        self.assign_subnets();
        Ok(())
    }

    /// Gives a subnet to each node without one. The search begins at the node's number, so a removed node's subnet is reused last.
    pub(super) fn assign_subnets(&mut self) {
        let Some(subnets) = self.settings.container_network.and_then(|it| it.subnets(SUBNET_PREFIX).ok())
        else {
            return;
        };
        let lacking = self.nodes.values().filter(|node| node.subnet.is_none());
        for id in lacking.map(|node| node.facts.id).collect::<Vec<_>>() {
            let taken: BTreeSet<Ipv4Net> = self.nodes.values().filter_map(|node| node.subnet).collect();
            let count = subnets.count();
            let first = usize::try_from(id.0.saturating_sub(1)).unwrap_or_default() % count;
            let free = subnets.cycle().skip(first).take(count).find(|subnet| !taken.contains(subnet));
            if let Some(node) = self.nodes.get_mut(&id) {
                node.subnet = free;
            }
        }
    }

    /// Returns `None` if the node has no free address.
    pub(super) fn assign_address(&mut self, id: NodeId) -> Option<Ipv4Addr> {
        // Another node may have been removed since the range was full.
        self.assign_subnets();
        let live = self.allocs_on(id).filter(|alloc| alloc.is_live());
        let taken: BTreeSet<Ipv4Addr> = live.filter_map(|alloc| alloc.address).collect();
        let node = self.nodes.get_mut(&id)?;
        let address = addresses_after(node.subnet?, node.last_address).find(|it| !taken.contains(it))?;
        node.last_address = Some(address);
        Some(address)
    }

    /// Chooses the replica on its node whose network a new sidecar uses. Each replica has one sidecar of a service, and any tasks.
    pub(super) fn choose_owner(&self, sidecar: &Alloc, name: &WorkloadName) -> Option<AllocId> {
        let service = Workload { project: sidecar.workload.project.clone(), name: name.clone() };
        let is_free = |owner: &Alloc| {
            let mut others = self.allocs_of(&sidecar.workload).filter(|other| other.is_live());
            sidecar.is_task || !others.any(|other| other.network_of.as_ref() == Some(&owner.id))
        };
        let owners = self
            .allocs_of(&service)
            .filter(|it| it.node == sidecar.node && it.offers_network() && is_free(it));
        let best = owners
            .max_by_key(|it| (it.status.phase == Phase::Healthy, it.index == sidecar.index, it.placed_at));
        best.map(|owner| owner.id.clone())
    }

    /// Lists the networks that the range must not overlap with, each with its user.
    fn used_networks(&self) -> impl Iterator<Item = (Ipv4Net, String)> {
        let own =
            self.networks.each().map(|(purpose, network)| (network, format!("the cluster's {purpose}")));
        let of_nodes = self.nodes.values().flat_map(|node| {
            node.facts.offer.used_networks.iter().map(|network| (*network, node.facts.name.to_string()))
        });
        own.chain(of_nodes)
    }
}

#[cfg(test)]
mod tests {
    use mill_model::TaskSpec;
    use mill_model::spec::NetworkMode;

    use super::*;
    use crate::tests::bootstrapped;

    fn net(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    #[test]
    fn first_private_container_chooses_a_range_that_no_node_uses() {
        let mut cluster = bootstrapped();
        cluster.nodes.get_mut(&NodeId(1)).unwrap().facts.offer.used_networks = vec![net("172.16.9.0/24")];
        let task = TaskSpec::new("job".parse().unwrap(), "job:1".parse().unwrap());
        let mut project = ProjectSpec { name: "shop".parse().unwrap(), services: vec![], tasks: vec![task] };
        cluster.prepare_container_network(&project).unwrap();
        assert_eq!(cluster.settings.container_network, None);

        project.tasks[0].container.options.network.mode = NetworkMode::Private;
        cluster.prepare_container_network(&project).unwrap();
        assert_eq!(cluster.nodes[&NodeId(1)].subnet, Some(net("10.97.0.0/22")));
        let refusal = cluster.set_container_network(net("172.16.0.0/16")).unwrap_err().to_string();
        assert!(refusal.starts_with("172.16.0.0/16 overlaps with 172.16.9.0/24"), "{refusal}");
    }

    #[test]
    fn free_address_is_not_reused_at_once() {
        let mut cluster = bootstrapped();
        cluster.set_container_network(net("10.200.0.0/16")).unwrap();
        let addresses = [(); 2].map(|()| cluster.assign_address(NodeId(1)).unwrap().to_string());
        assert_eq!(addresses, ["10.200.0.2", "10.200.0.3"]);
    }
}
