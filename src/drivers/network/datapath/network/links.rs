//! Creates the interfaces, addresses, routes and tc filters of the container network by rtnetlink(7).
//!
//! # Why
//! No interface uses ARP. A frame is then addressed to its sender's own MAC address, which the other end of a veth pair has too.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::thread;
use std::time::{Duration, Instant};

use mill_drivers_system::netlink::{ACKNOWLEDGED, CREATE, REPLACE, change, link};
use mill_model::container_network::VXLAN_PORT;
use mill_model::{IpNet, Ipv4Net};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;
use rustix::net::{self, SocketFlags, SocketType};

use super::{VETH_PREFIX, VXLAN, VXLAN_MTU};

/// The name of a container's interface.
pub(super) const INSIDE: &str = "eth0";

/// The MAC address of the VXLAN interface on every node, as in `network.bpf.c`.
const VXLAN_MAC: [u8; 6] = [2, b'm', 0, 0, 0, 1];

/// Marks Mill's routes. iproute2 has no name for this number.
const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(109);

/// The priority of Mill's tc filters, and `ETH_P_ALL` (linux/if_ether.h).
const FILTER_PRIORITY: u32 = 109;
const ALL_PROTOCOLS: u16 = 3;

/// The /96 in which containers have their IPv6 addresses, as in `network.bpf.c`. Its packets are masqueraded.
pub(super) const IPV6_PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x696c, 0x6c00, 0, 0, 0, 0, 0);

/// Any link-local address will do, because no interface asks for its neighbours.
const IPV6_GATEWAY: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// The kernel handles a new carrier within milliseconds if it can, and may defer that by a second (net/core/link_watch.c).
const CARRIER_WAIT_MAX: Duration = Duration::from_secs(2);
const CARRIER_CHECK_INTERVAL: Duration = Duration::from_millis(1);

pub(super) fn veth_name(address: Ipv4Addr) -> String {
    format!("{VETH_PREFIX}{:08x}", address.to_bits())
}

pub(super) fn index_of(name: &str) -> Option<u32> {
    let socket = net::socket_with(net::AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None);
    socket.and_then(|socket| name_to_index(&socket, name)).ok()
}

/// Creates a pair whose other end is in `namespace`, and returns the index of the node's end. It replaces that of an earlier run.
pub(super) fn add_veth(address: Ipv4Addr, mtu: u16, namespace: &File) -> Result<u32, Errno> {
    let name = veth_name(address);
    index_of(&name).map_or(Ok(()), remove)?;
    let mac = [[2, b'M'].as_slice(), &address.octets()].concat();
    let mut inside = link_without_arp(INSIDE, mac.clone(), mtu);
    inside.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
    let outside = link_without_arp(&name, mac, mtu);
    add_link(outside, &name, InfoKind::Veth, InfoData::Veth(vec![InfoVeth::Peer(inside)]))
}

/// Switches on the node's end of a pair. The address of the peer brings the route to it.
pub(super) fn raise_veth(
    index: u32,
    alias: &str,
    gateway: Ipv4Addr,
    container: Ipv4Addr,
) -> Result<(), Errno> {
    raise(index, Some(alias))?;
    add_address(index, gateway, Ipv4Net::from(container))
}

/// Switches on a container's end of its pair. The thread must be in its namespace.
pub(super) fn raise_inside(address: Ipv4Net, gateway: Ipv4Addr) -> Result<(), Errno> {
    let index = index_of(INSIDE).ok_or(Errno::NODEV)?;
    raise(index, None)?;
    add_address(index, address.addr(), address)?;
    let mut default = route(RouteType::Unicast);
    default.attributes =
        vec![RouteAttribute::Gateway(RouteAddress::Inet(gateway)), RouteAttribute::Oif(index)];
    change(Message::NewRoute(default), CREATE)
}

/// Waits until a container can send. The thread must be in its namespace.
///
/// The container's interface gets a carrier when the node's end goes up, but drops packets until the kernel notices.
pub(super) fn await_carrier_inside() -> Result<(), Errno> {
    let begun = Instant::now();
    while !link::is_operational(INSIDE)? {
        if begun.elapsed() >= CARRIER_WAIT_MAX {
            tracing::warn!("a container's interface isn't ready yet, and may drop its first packets");
            break;
        }
        thread::sleep(CARRIER_CHECK_INTERVAL);
    }
    Ok(())
}

/// Gives a container its IPv6 address and default route. The thread must be in its namespace.
pub(super) fn add_ipv6_inside(container: Ipv4Addr) -> Result<(), Errno> {
    let index = index_of(INSIDE).ok_or(Errno::NODEV)?;
    set_ipv6(INSIDE, true);
    let address = IpAddr::V6(ipv6_of(container));
    add_address(index, address, address)?;
    add_ipv6_route(index, 0, RouteAttribute::Gateway(RouteAddress::Inet6(IPV6_GATEWAY)))
}

/// Lets the node's end of a pair carry IPv6.
pub(super) fn add_ipv6_outside(index: u32, container: Ipv4Addr) -> Result<(), Errno> {
    set_ipv6(&veth_name(container), true);
    add_ipv6_route(index, 128, RouteAttribute::Destination(RouteAddress::Inet6(ipv6_of(container))))
}

/// Creates the VXLAN interface, whose tunnel for each packet `network.bpf.c` chooses.
pub(super) fn add_vxlan(address: Ipv4Net, alias: &str) -> Result<u32, Errno> {
    let settings =
        vec![InfoVxlan::CollectMetadata(true), InfoVxlan::Learning(false), InfoVxlan::Port(VXLAN_PORT)];
    let link = link_without_arp(VXLAN, VXLAN_MAC.into(), VXLAN_MTU);
    let index = add_link(link, VXLAN, InfoKind::Vxlan, InfoData::Vxlan(settings))?;
    add_address(index, address.addr(), address)?;
    raise(index, Some(alias))?;
    Ok(index)
}

pub(super) fn remove(index: u32) -> Result<(), Errno> {
    let mut link = LinkMessage::default();
    link.header.index = index;
    match change(Message::DelLink(link), ACKNOWLEDGED) {
        Err(Errno::NODEV) => Ok(()),
        result => result,
    }
}

/// Makes the node's own connections to a container that isn't there fail at once. Removes that route for any other subnet.
pub(super) fn reject_unassigned(subnet: Option<Ipv4Net>) -> Result<(), Errno> {
    let rejecting = |network: Ipv4Net| {
        let mut route = route(RouteType::Unreachable);
        route.header.destination_prefix_length = network.prefix_len();
        route.attributes = vec![RouteAttribute::Destination(RouteAddress::Inet(network.addr()))];
        route
    };
    let present = crate::mesh::routes_of(ROUTE_PROTOCOL.into())?;
    for stale in present.iter().filter(|network| Some(**network) != subnet) {
        change(Message::DelRoute(rejecting(*stale)), ACKNOWLEDGED)?;
    }
    match subnet.filter(|subnet| !present.contains(subnet)) {
        Some(subnet) => change(Message::NewRoute(rejecting(subnet)), REPLACE),
        None => Ok(()),
    }
}

/// Attaches a program to the packets that an interface receives or sends, in place of Mill's earlier one.
pub(super) fn set_filter(
    index: u32,
    is_ingress: bool,
    name: &str,
    program: BorrowedFd<'_>,
) -> Result<(), Errno> {
    let index = i32::try_from(index).map_err(|_| Errno::NODEV)?;
    let mut qdisc = TcMessage::with_index(index);
    qdisc.header.handle = tc_handle(u16::MAX, 0);
    qdisc.header.parent = TcHandle::CLSACT;
    qdisc.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
    match change(Message::NewQdisc(qdisc), CREATE) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error),
    }
    let mut filter = TcMessage::with_index(index);
    let side = if is_ingress { TcHandle::MIN_INGRESS } else { TcHandle::MIN_EGRESS };
    filter.header.parent = tc_handle(u16::MAX, side);
    filter.header.handle = tc_handle(0, 1);
    filter.header.info = FILTER_PRIORITY << 16 | u32::from(ALL_PROTOCOLS.to_be());
    let options = [
        TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
        TcFilterBpfOption::ProgName(name.to_owned()),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    filter.attributes = vec![
        TcAttribute::Kind(TcFilterBpf::KIND.to_owned()),
        TcAttribute::Options(options.map(TcOption::Bpf).into()),
    ];
    change(Message::NewFilter(filter), REPLACE)
}

fn tc_handle(major: u16, minor: u16) -> TcHandle {
    TcHandle::from(u32::from(major) << 16 | u32::from(minor))
}

/// Without a route, a link-local address would still make programs try IPv6 first. A kernel without IPv6 has no such setting.
pub(super) fn set_ipv6(name: &str, is_enabled: bool) {
    let _ =
        fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), if is_enabled { "0" } else { "1" });
}

fn link_without_arp(name: &str, mac: Vec<u8>, mtu: u16) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.flags = LinkFlags::NoArp;
    link.header.change_mask = LinkFlags::NoArp;
    link.attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::Address(mac),
        LinkAttribute::Mtu(mtu.into()),
        // The default is one for each CPU, which only XDP would use.
        LinkAttribute::NumTxQueues(1),
        LinkAttribute::NumRxQueues(1),
    ];
    link
}

fn add_link(mut link: LinkMessage, name: &str, kind: InfoKind, data: InfoData) -> Result<u32, Errno> {
    link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)]));
    change(Message::NewLink(link), CREATE)?;
    set_ipv6(name, false);
    index_of(name).ok_or(Errno::NODEV)
}

fn raise(index: u32, alias: Option<&str>) -> Result<(), Errno> {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link.attributes.extend(alias.map(|alias| LinkAttribute::IfAlias(alias.to_owned())));
    change(Message::SetLink(link), ACKNOWLEDGED)
}

/// Gives an interface the address `own`, and a route to `reached`.
fn add_address(index: u32, own: impl Into<IpAddr>, reached: impl Into<IpNet>) -> Result<(), Errno> {
    let reached: IpNet = reached.into();
    let mut address = AddressMessage::default();
    address.header.family = if reached.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    address.header.flags =
        if reached.addr().is_ipv4() { AddressHeaderFlags::empty() } else { AddressHeaderFlags::NoDad };
    address.header.prefix_len = reached.prefix_len();
    address.header.index = index;
    address.attributes = vec![AddressAttribute::Local(own.into()), AddressAttribute::Address(reached.addr())];
    change(Message::NewAddress(address), CREATE)
}

fn ipv6_of(container: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(IPV6_PREFIX.to_bits() | u128::from(container.to_bits()))
}

fn add_ipv6_route(index: u32, prefix: u8, target: RouteAttribute) -> Result<(), Errno> {
    let mut route = route(RouteType::Unicast);
    route.header.address_family = AddressFamily::Inet6;
    route.header.destination_prefix_length = prefix;
    route.attributes = vec![target, RouteAttribute::Oif(index)];
    change(Message::NewRoute(route), CREATE)
}

fn route(kind: RouteType) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = if kind == RouteType::Unreachable { ROUTE_PROTOCOL } else { RouteProtocol::Boot };
    route.header.kind = kind;
    route
}
