//! Connects containers that have their own network namespace: to each other, to other nodes and to the outside.
//!
//! Each has a veth pair. `network.bpf.c` carries and checks its packets, and [`firewall`] lets them out of the cluster.
//!
//! # Why
//! - **A namespace lives as long as its container runs,** as in Docker: a VPN client that restarts expects no interface of its last
//!   run. The kernel removes the pair with the namespace, after its sockets have sent their data, so nothing can be left over.
//! - **The interfaces are the record.** The alias of each has all that is needed to fill the maps again.
//! - **Programs are attached as tc filters,** which need no process and are replaced atomically.

mod attachment;
pub(super) mod error;
pub(super) mod events;
pub(super) mod firewall;
mod links;
mod paths;
mod programs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};

use mill_drivers_system::host::Uplink;
use mill_drivers_system::netlink::link::{self, CONTAINER_ALIAS_PREFIX, Link};
use mill_drivers_system::sockets;
use mill_model::container_network::{NetworkTable, Overlay, gateway};
use mill_model::{ContainerName, Ipv4Net, mesh};

use self::attachment::AttachedContainer;
pub use self::attachment::Attachment;
pub use self::attachment::in_namespace;
pub use self::error::NetworkError;
use self::error::refused;
use self::firewall::FirewallSpec;
use self::paths::PathOrigins;
pub use self::paths::{PathReport, PathTargets};
use self::programs::{Hook, Programs};
use super::pins::Pins;
use super::{DatapathError, netns};
use crate::dns;

/// The prefix of the node's ends of the veth pairs. Firewall rules match it.
const VETH_PREFIX: &str = "mill-";
const VXLAN: &str = "millvx0";

/// With VXLAN's 50 bytes, such a packet fits into the 1,450 of the narrowest common cloud networks.
const VXLAN_MTU: u16 = 1400;
const VXLAN_BYTES: u32 = 50;

/// This node's part of the container network.
#[derive(Debug)]
pub(super) struct NodeNetwork {
    pins: Pins,
    /// The beginning of the aliases of this Mill's interfaces.
    owner: String,
    /// The table, and the address of the node's name server. `None` while the cluster has no container network, or that isn't known.
    wanted: Option<(NetworkTable, Ipv4Addr)>,
    programs: Option<Programs>,
    /// The interfaces that have this process' programs.
    filtered: BTreeSet<u32>,
    /// True after the wanted state has been applied in full.
    is_current: bool,
    /// True once a container has been seen. The firewall of a node without any stays as it is.
    is_used: bool,
    /// The same for a container with IPv6.
    uses_ipv6: bool,
}

impl NodeNetwork {
    /// `cgroup_parent` tells this Mill from others on the machine.
    pub(super) fn new(pins: Pins, cgroup_parent: &str) -> Self {
        let owner = format!("{CONTAINER_ALIAS_PREFIX}{:08x}", crc32fast::hash(cgroup_parent.as_bytes()));
        Self {
            pins,
            owner,
            wanted: None,
            programs: None,
            filtered: BTreeSet::new(),
            is_current: false,
            is_used: false,
            uses_ipv6: false,
        }
    }

    pub(super) fn set_table(&mut self, table: NetworkTable, node: Ipv4Addr) -> Result<(), DatapathError> {
        let wanted = Some((table, node));
        if self.is_current && self.wanted == wanted {
            return Ok(());
        }
        self.wanted = wanted;
        self.reconcile()
    }

    /// Has the programs loaded again, because the maps that they use were replaced.
    pub(super) fn forget_programs(&mut self) {
        self.programs = None;
        self.is_current = false;
    }

    pub(super) fn reconcile(&mut self) -> Result<(), DatapathError> {
        let Some((table, node)) = self.wanted.clone() else { return Ok(()) };
        self.is_current = false;
        if self.programs.is_none() || !programs::has_maps(&self.pins) {
            self.programs = Some(Programs::load(&self.pins)?);
            self.filtered.clear();
        }
        let all = link::all().map_err(refused("list interfaces"))?;
        self.filtered.retain(|index| all.iter().any(|link| link.index == *index));
        let overlay = self.overlay(&table, &all)?;
        programs::write_network(&self.pins, &table, node, overlay)?;
        let hooks: &[Hook] = match table.overlay {
            Overlay::Mesh(_) => &[Hook::FromMesh],
            Overlay::Vxlan(_) => &[Hook::FromVxlan, Hook::ToVxlan],
        };
        overlay.map_or(Ok(()), |index| self.add_filters(index, hooks))?;
        if let (Overlay::Vxlan(nodes), Some(index)) = (&table.overlay, overlay) {
            let routes = nodes.keys().map(|subnet| (*subnet, gateway(table.subnet))).collect();
            crate::mesh::claim(index, &routes).map_err(refused("add the routes to other nodes"))?;
        }
        links::reject_unassigned(Some(table.subnet)).map_err(refused("add a route for the node's subnet"))?;

        let containers = self.containers(&all);
        self.is_used |= !containers.is_empty();
        self.uses_ipv6 |= containers.values().any(AttachedContainer::has_ipv6);
        for (index, container) in &containers {
            let result = self.connect(*index, container);
            // The container may have ended since the interfaces were listed.
            if result.is_err() && links::index_of(&links::veth_name(container.address)) == Some(*index) {
                return result;
            }
        }
        programs::prune(&self.pins, containers.values())?;
        self.is_current = overlay.is_some();
        Ok(())
    }

    /// Connects the namespace of the process `pid`, whose program hasn't started yet.
    pub(super) fn attach(
        &mut self,
        name: ContainerName,
        pid: u32,
        attachment: &Attachment,
    ) -> Result<(), DatapathError> {
        if !self.is_current {
            self.reconcile()?;
        }
        let address = attachment.address;
        let table =
            self.wanted.as_ref().map(|(table, _)| table).filter(|table| table.subnet.contains(&address));
        let table = table.ok_or(NetworkError::NoSubnet { address })?;
        let own_gateway = gateway(table.subnet);
        let with_prefix = Ipv4Net::new_assert(address, table.range.prefix_len());
        let mtu = container_mtu(&table.overlay, attachment.mtu);
        let has_ipv6 = table.allows_ipv6 && mtu >= crate::mesh::MTU_V6_MIN && attachment.wants_ipv6();

        let namespace = namespace_of(pid)?;
        let index = links::add_veth(address, mtu, &namespace).map_err(refused("create a veth pair"))?;
        let cookie = in_namespace(&namespace, || attachment.configure(with_prefix, own_gateway))?;
        let container =
            AttachedContainer { name, address, pid, cookie, permissions: attachment.permissions(has_ipv6) };
        self.connect(index, &container)?;
        if self.wanted.as_ref().is_some_and(|(_, node)| node.is_loopback()) {
            // The filters are attached, and let only the name server and mapped ports be reached there.
            let path = format!("/proc/sys/net/ipv4/conf/{}/route_localnet", links::veth_name(address));
            std::fs::write(&path, "1").map_err(error::at(path))?;
        }
        links::raise_veth(index, &container.alias(&self.owner), own_gateway, address)
            .map_err(refused("set up a veth pair"))?;
        self.is_used = true;
        in_namespace(&namespace, || links::await_carrier_inside().map_err(refused("set up a veth pair")))?;
        if has_ipv6 {
            let failed = || refused("give a container IPv6");
            links::add_ipv6_outside(index, address).map_err(failed())?;
            in_namespace(&namespace, || links::add_ipv6_inside(address).map_err(failed()))?;
            self.uses_ipv6 = true;
        }
        Ok(())
    }

    /// Returns the rules that the node's firewall needs. `None`: it needs none.
    pub(super) fn firewall(&self) -> Option<FirewallSpec> {
        let (table, node) = self.wanted.as_ref().filter(|_| self.is_used)?;
        let name_server = SocketAddrV4::new(*node, table.name_server_port.unwrap_or(dns::PORT));
        Some(FirewallSpec { range: table.range, subnet: table.subnet, name_server, has_ipv6: self.uses_ipv6 })
    }

    /// Closes the containers' TCP connections to these peers, and counts them.
    pub(super) fn disconnect(&self, peers: &BTreeSet<SocketAddrV4>) -> Result<usize, NetworkError> {
        if !self.is_used {
            return Ok(0);
        }
        let mut closed = 0;
        for (namespace, _) in self.namespaces(|_| true)? {
            closed += in_namespace(&namespace, || {
                sockets::disconnect(peers).map_err(refused("close connections"))
            })?;
        }
        Ok(closed)
    }

    /// Opens the namespaces of containers by their cookies.
    pub(super) fn open_namespaces(
        &self,
        cookies: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, File>, NetworkError> {
        let found = self.namespaces(|container| cookies.contains(&container.cookie))?;
        Ok(found.into_iter().map(|(namespace, container)| (container.cookie, namespace)).collect())
    }

    /// Returns the places from which the paths are tried. `None`: the cluster has no container network.
    pub(super) fn path_origins(&self, skips_net_admins: bool) -> Result<Option<PathOrigins>, NetworkError> {
        let Some((table, node)) = &self.wanted else { return Ok(None) };
        let port = table.name_server_port.unwrap_or(dns::PORT);
        let name_server = [*node, gateway(table.subnet)].map(|address| (address, port).into());
        let containers = self
            .namespaces(|container| !(skips_net_admins && container.manages_network()))?
            .into_iter()
            .map(|(namespace, container)| (namespace, container.may_leave_cluster()));
        Ok(Some(PathOrigins { containers: containers.collect(), name_server }))
    }

    /// Opens the namespaces of the containers that still run.
    fn namespaces(
        &self,
        is_wanted: impl Fn(&AttachedContainer) -> bool,
    ) -> Result<Vec<(File, AttachedContainer)>, NetworkError> {
        let open = |container: AttachedContainer| {
            let namespace = namespace_of(container.pid).ok()?;
            // Another process may have its number now.
            let cookie = in_namespace(&namespace, || Ok(netns::cookie().ok())).ok()??;
            (cookie == container.cookie).then_some((namespace, container))
        };
        Ok(self
            .containers(&link::all().map_err(refused("list interfaces"))?)
            .into_values()
            .filter(is_wanted)
            .filter_map(open)
            .collect())
    }

    /// Removes this Mill's interfaces and its route, and has the programs forget the range.
    pub(super) fn clean(&mut self) -> Result<(), DatapathError> {
        self.wanted = None;
        self.is_used = false;
        self.uses_ipv6 = false;
        if !programs::has_maps(&self.pins) {
            return Ok(());
        }
        let all = link::all().map_err(refused("list interfaces"))?;
        for link in all.iter().filter(|link| link.alias.starts_with(&self.owner)) {
            links::remove(link.index).map_err(refused("remove an interface"))?;
        }
        links::reject_unassigned(None).map_err(refused("remove a route"))?;
        programs::clear_network(&self.pins)
    }

    /// Returns the index of the interface that leads to other nodes. `None`: the mesh has none yet.
    fn overlay(&self, table: &NetworkTable, all: &[Link]) -> Result<Option<u32>, NetworkError> {
        if matches!(table.overlay, Overlay::Mesh(_)) {
            return Ok(links::index_of(mesh::INTERFACE));
        }
        let address = Ipv4Net::from(gateway(table.subnet));
        let alias = format!("{} {address}", self.owner);
        match all.iter().find(|link| link.name == VXLAN) {
            Some(link) if link.alias == alias && link.is_up => return Ok(Some(link.index)),
            Some(link) => links::remove(link.index).map_err(refused("remove an interface"))?,
            None => {}
        }
        links::add_vxlan(address, &alias).map(Some).map_err(refused("create a VXLAN interface"))
    }

    fn containers(&self, all: &[Link]) -> BTreeMap<u32, AttachedContainer> {
        all.iter()
            .filter_map(|link| Some((link.index, AttachedContainer::read(&link.alias, &self.owner)?)))
            .collect()
    }

    fn connect(&mut self, index: u32, container: &AttachedContainer) -> Result<(), DatapathError> {
        self.add_filters(index, &[Hook::FromContainer, Hook::ToContainer])?;
        programs::write_container(&self.pins, index, container)
    }

    fn add_filters(&mut self, index: u32, hooks: &[Hook]) -> Result<(), DatapathError> {
        if let Some(programs) = self.programs.as_ref().filter(|_| !self.filtered.contains(&index)) {
            hooks.iter().try_for_each(|hook| programs.attach(index, *hook))?;
            self.filtered.insert(index);
        }
        Ok(())
    }
}

/// A network that sends no ICMP errors would lose larger packets than the node's own.
fn container_mtu(overlay: &Overlay, limit: Option<u32>) -> u16 {
    let (full, overhead) = match overlay {
        // The mesh measures its paths.
        Overlay::Mesh(_) => (mesh::MTU, 0),
        Overlay::Vxlan(_) => (VXLAN_MTU, VXLAN_BYTES),
    };
    let uplinks =
        [Uplink::v4(), Uplink::v6()].into_iter().flatten().map(|uplink| uplink.mtu.saturating_sub(overhead));
    uplinks.chain(limit).filter_map(|mtu| u16::try_from(mtu).ok()).fold(full, u16::min)
}

fn namespace_of(pid: u32) -> Result<File, NetworkError> {
    let path = format!("/proc/{pid}/ns/net");
    File::open(&path).map_err(error::at(path))
}
