//! Reads this machine's routes by rtnetlink(7), and makes those to other nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use mill_drivers_system::netlink::{self, ACKNOWLEDGED, DUMP, REPLACE, Request, change};
use mill_model::{IpNet, Ipv4Net};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteMetricLock, RouteProtocol, RouteScope,
    RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rustix::io::Errno;

use super::link::Owner;
use super::{MeshError, refused};

/// The kind of the request (linux/rtnetlink.h).
const GET_ROUTE: u16 = 26;

/// Attributes of a route.
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;

const INET: u8 = 2;

/// The protocol number and the metric of the routes to other nodes. Those of narrow paths take precedence.
const TO_NODE: u8 = 110;

/// Every link that carries IPv6 takes packets of this size (RFC 8200 §5), and the kernel refuses a smaller limit.
pub(crate) const MTU_V6_MIN: u16 = 1280;

/// A route to other machines: no broadcast, no address of this one's own.
const UNICAST: u8 = 1;

/// Bytes of `struct rtmsg`.
const HEAD: usize = 12;

/// All networks to which there is a way but the default one, but for those of this Mill's interfaces.
pub(super) fn networks(owner: &Owner) -> Result<Vec<Ipv4Net>, MeshError> {
    let links = netlink::link::all().map_err(refused("list interfaces"))?;
    let of_containers =
        links.into_iter().filter(|link| link.alias.starts_with(netlink::link::CONTAINER_ALIAS_PREFIX));
    let own: Vec<u32> = owner.links()?.into_iter().chain(of_containers).map(|link| link.index).collect();
    let answers = all().map_err(refused("list routes"))?;
    let mut networks: Vec<Ipv4Net> = answers.iter().filter_map(|answer| read(answer, &own)).collect();
    networks.sort_unstable();
    networks.dedup();
    Ok(networks)
}

/// Lists the destinations of the IPv4 routes that a program has marked with its protocol number.
pub(crate) fn routes_of(protocol: u8) -> Result<Vec<Ipv4Net>, Errno> {
    let destination = |message: &Vec<u8>| {
        let (head, attributes) = message.split_first_chunk::<HEAD>()?;
        let [_, prefix, _, _, _, marked, ..] = *head;
        let address = Ipv4Addr::from(*netlink::attribute(attributes, DESTINATION)?.first_chunk::<4>()?);
        (marked == protocol).then(|| Ipv4Net::new(address, prefix).ok())?
    };
    Ok(all()?.iter().filter_map(destination).collect())
}

fn all() -> Result<Vec<Vec<u8>>, Errno> {
    let mut head = [0; HEAD];
    head[0] = INET;
    Request::new(GET_ROUTE, DUMP, &head).ask(None)
}

/// Routes exactly these networks through an interface, each with its source address. Other routes of the interface stay.
pub(crate) fn claim(interface: u32, wanted: &BTreeMap<Ipv4Net, Ipv4Addr>) -> Result<(), Errno> {
    let to_node = |to: &Ipv4Net, from| {
        let mut route = route(interface, (*to).into(), from, TO_NODE.into());
        route.attributes.push(RouteAttribute::Priority(TO_NODE.into()));
        route
    };
    let present = routes_of(TO_NODE)?;
    for (to, from) in wanted.iter().filter(|(to, _)| !present.contains(to)) {
        change(Message::NewRoute(to_node(to, Some(*from))), REPLACE)?;
    }
    for stale in present.iter().filter(|to| !wanted.contains_key(to)) {
        match change(Message::DelRoute(to_node(stale, None)), ACKNOWLEDGED) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Limits the packets that go to a network through an interface, by a route for it alone. `None`: the interface's own limit holds.
/// `from` is the source address of this node's own packets.
pub(super) fn limit(
    interface: u32,
    to: IpNet,
    from: Option<Ipv4Addr>,
    mtu: Option<u16>,
) -> Result<(), MeshError> {
    let mut route = route(interface, to, from, RouteProtocol::Static);
    // `bpf_fib_lookup`, which checks the containers' packets, ignores an MTU that isn't locked (`ip_mtu_from_fib_result`).
    let (locked, least) =
        if to.addr().is_ipv4() { (RouteMetricLock::Mtu, 0) } else { (RouteMetricLock::empty(), MTU_V6_MIN) };
    let result = if let Some(mtu) = mtu {
        let metrics = vec![RouteMetric::Lock(locked), RouteMetric::Mtu(mtu.max(least).into())];
        route.attributes.push(RouteAttribute::Metrics(metrics));
        change(Message::NewRoute(route), REPLACE)
    } else {
        change(Message::DelRoute(route), ACKNOWLEDGED)
    };
    match result {
        // There is none to delete.
        Err(Errno::SRCH) if mtu.is_none() => Ok(()),
        // The machine doesn't speak IPv6.
        Err(_) if to.addr().is_ipv6() => Ok(()),
        result => result.map_err(refused("set the MTU for a node")),
    }
}

/// A route without a gateway.
fn route(interface: u32, to: IpNet, from: Option<Ipv4Addr>, protocol: RouteProtocol) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family =
        if to.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    route.header.destination_prefix_length = to.prefix_len();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = protocol;
    route.header.scope = RouteScope::Link;
    route.header.kind = RouteType::Unicast;
    route.attributes = vec![RouteAttribute::Destination(to.addr().into()), RouteAttribute::Oif(interface)];
    route.attributes.extend(from.map(|from| RouteAttribute::PrefSource(from.into())));
    route
}

fn read(message: &[u8], own: &[u32]) -> Option<Ipv4Net> {
    let (head, attributes) = message.split_first_chunk::<HEAD>()?;
    let [family, prefix, _, _, _, _, _, kind, ..] = *head;
    let interface = netlink::attribute(attributes, INTERFACE).and_then(|index| index.first_chunk());
    let is_own = interface.is_some_and(|index| own.contains(&u32::from_ne_bytes(*index)));
    if family != INET || kind != UNICAST || prefix == 0 || is_own {
        return None;
    }
    let address = Ipv4Addr::from(*netlink::attribute(attributes, DESTINATION)?.first_chunk::<4>()?);
    Ipv4Net::new(address, prefix).ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_machine_knows_no_way_to_everywhere_and_none_twice() {
        let networks = networks(&Owner::of(Path::new("/nowhere"))).unwrap();
        assert!(networks.iter().all(|network| network.prefix_len() > 0), "{networks:?}");
        assert!(networks.windows(2).all(|two| two[0] < two[1]), "{networks:?}");
    }
}
