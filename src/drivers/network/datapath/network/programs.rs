//! Loads `network.bpf.c`, and writes its maps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use aya::maps::xdp::DevMapHash;
use aya::maps::{Map, MapData};
use aya::{Ebpf, EbpfLoader};
use mill_model::Ipv4Net;
use mill_model::container_network::{NetworkTable, Overlay, gateway};
use mill_model::ports::Protocol;

use super::attachment::AttachedContainer;
use super::error::refused;
use super::links;
use crate::datapath::layout::{CLAIMED, INTERFACES, MAPS, NAMESPACES, NETWORK, NODE_PORTS, joined};
use crate::datapath::pins::Pins;
use crate::datapath::programs::loaded;
use crate::datapath::{DatapathError, maps};
use crate::dns;

/// `network.bpf.c`, compiled (`cargo xtask bpf`).
static OBJECT: &[u8] = aya::include_bytes_aligned!("../network.bpf.o");

const PERMISSIONS: &str = "permissions";
const NODES: &str = "nodes";

/// The maps that only these programs have. `flows` takes 11 MB, which a node without a container network saves.
const OWN_MAPS: [&str; 3] = [PERMISSIONS, NODES, "flows"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    FromContainer,
    ToContainer,
    FromMesh,
    FromVxlan,
    ToVxlan,
}

impl Hook {
    const ALL: [Self; 5] =
        [Self::FromContainer, Self::ToContainer, Self::FromMesh, Self::FromVxlan, Self::ToVxlan];

    const fn program(self) -> &'static str {
        match self {
            Self::FromContainer => "from_container",
            Self::ToContainer => "to_container",
            Self::FromMesh => "from_mesh",
            Self::FromVxlan => "from_vxlan",
            Self::ToVxlan => "to_vxlan",
        }
    }
}

#[derive(Debug)]
pub(super) struct Programs(Ebpf);

impl Programs {
    pub(super) fn load(pins: &Pins) -> Result<Self, DatapathError> {
        let mut loader = EbpfLoader::new();
        for name in MAPS.into_iter().chain(OWN_MAPS) {
            loader.map_pin_path(name, pins.map(name));
        }
        let mut object =
            loader.load(OBJECT).map_err(|source| DatapathError::Load { source: Arc::new(source) })?;
        Hook::ALL.into_iter().try_for_each(|hook| loaded(&mut object, hook.program()).map(drop))?;
        Ok(Self(object))
    }

    pub(super) fn attach(&self, interface: u32, hook: Hook) -> Result<(), DatapathError> {
        let name = hook.program();
        let program = self
            .0
            .program(name)
            .and_then(|program| program.fd().ok())
            .ok_or(DatapathError::Missing { name })?;
        let is_ingress = !matches!(hook, Hook::ToContainer | Hook::ToVxlan);
        Ok(links::set_filter(interface, is_ingress, name, program.as_fd())
            .map_err(refused("attach a BPF filter to an interface"))?)
    }
}

/// The ingress, and the API, from which a container may read each node's metrics with a token.
const PUBLIC_PORTS: [u16; 3] = [80, 443, 4400];

/// The size of `struct network`.
const NETWORK_BYTES: usize = 36;

pub(super) fn has_maps(pins: &Pins) -> bool {
    OWN_MAPS.iter().all(|name| pins.map(name).exists())
}

/// Writes `struct network`, and the nodes that VXLAN leads to.
pub(super) fn write_network(
    pins: &Pins,
    table: &NetworkTable,
    node: Ipv4Addr,
    overlay: Option<u32>,
) -> Result<(), DatapathError> {
    let (mesh, nodes) = match &table.overlay {
        Overlay::Mesh(mesh) => (*mesh, BTreeMap::new()),
        Overlay::Vxlan(nodes) => (
            Ipv4Net::default(),
            nodes.iter().map(|(subnet, node)| (key(subnet.network()), key(*node))).collect(),
        ),
    };
    maps::write_all(pins, NODES, &nodes)?;
    write_node_ports(pins, table)?;
    write_claimed(pins, table)?;
    let addresses = [
        table.range.network(),
        table.range.netmask(),
        gateway(table.subnet),
        mesh.network(),
        mesh.netmask(),
        node,
        table.name_service.unwrap_or(Ipv4Addr::UNSPECIFIED),
    ];
    let numbers = [table.name_server_port.unwrap_or(dns::PORT).into(), overlay.unwrap_or_default()];
    let network: [u8; NETWORK_BYTES] = joined(&[
        addresses.map(|it| it.octets()).as_flattened(),
        numbers.map(u32::to_ne_bytes).as_flattened(),
    ]);
    maps::write_only(pins, NETWORK, &network).map(drop)
}

fn write_claimed(pins: &Pins, table: &NetworkTable) -> Result<(), DatapathError> {
    let networks = table.claimed.iter().map(|network| (key(network.network()), 1_u32));
    // Key 0 says that the map is filled, so it can't come first.
    for (network, value) in networks.clone() {
        maps::write_one(pins, CLAIMED, network, value)?;
    }
    maps::write_all(pins, CLAIMED, &networks.chain([(0, 1)]).collect()).map(drop)
}

fn write_node_ports(pins: &Pins, table: &NetworkTable) -> Result<(), DatapathError> {
    let key = |protocol, port: u16| {
        let number = match protocol {
            Protocol::Tcp => libc::IPPROTO_TCP,
            Protocol::Udp => libc::IPPROTO_UDP,
        };
        number.unsigned_abs() << 16 | u32::from(port)
    };
    let name_server = [Protocol::Tcp, Protocol::Udp]
        .map(|protocol| key(protocol, table.name_server_port.unwrap_or(dns::PORT)));
    let public = PUBLIC_PORTS.map(|port| key(Protocol::Tcp, port));
    let keys = table
        .node_ports
        .iter()
        .map(|port| key(port.protocol, port.number.get()))
        .chain(name_server)
        .chain(public)
        .chain([0]);
    maps::write_all(pins, NODE_PORTS, &keys.map(|key| (key, 1_u32)).collect()).map(drop)
}

pub(super) fn clear_network(pins: &Pins) -> Result<(), DatapathError> {
    maps::write_only(pins, NETWORK, &[0_u8; NETWORK_BYTES]).map(drop)
}

pub(super) fn write_container(
    pins: &Pins,
    interface: u32,
    container: &AttachedContainer,
) -> Result<(), DatapathError> {
    let address = key(container.address);
    let mut interfaces = interfaces(pins)?;
    if interfaces.get(address, 0).ok().is_none_or(|known| known.if_index != interface) {
        let failed = |error| refused("register a container's interface")(std::io::Error::other(error));
        interfaces.insert(address, interface, None, 0).map_err(failed)?;
    }
    maps::write_one(pins, PERMISSIONS, address, container.permissions)?;
    maps::write_one(pins, NAMESPACES, container.cookie, address)
}

/// Removes the entries of containers that have ended. The list of `running` ones may be incomplete, but the kernel's own map isn't.
pub(super) fn prune<'a>(
    pins: &Pins,
    running: impl Iterator<Item = &'a AttachedContainer>,
) -> Result<(), DatapathError> {
    let present: BTreeSet<u32> =
        interfaces(pins)?.keys().collect::<Result<_, _>>().map_err(maps::failed(INTERFACES))?;
    let cookies: BTreeMap<u32, u64> = running.map(|it| (key(it.address), it.cookie)).collect();
    let has_interface = |address: &u32| present.contains(address) || cookies.contains_key(address);
    maps::retain(pins, PERMISSIONS, |address: &u32, _: &u32| has_interface(address))?;
    maps::retain(pins, NAMESPACES, |cookie: &u64, address: &u32| {
        has_interface(address) && cookies.get(address).is_none_or(|current| current == cookie)
    })
}

fn interfaces(pins: &Pins) -> Result<DevMapHash<MapData>, DatapathError> {
    let map = MapData::from_pin(pins.map(INTERFACES)).map_err(maps::failed(INTERFACES))?;
    Map::DevMapHash(map).try_into().map_err(maps::failed(INTERFACES))
}

/// An address in network byte order.
const fn key(address: Ipv4Addr) -> u32 {
    u32::from_ne_bytes(address.octets())
}
