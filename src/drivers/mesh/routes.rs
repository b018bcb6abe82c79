//! Reads this machine's routes by rtnetlink(7), and makes those to other nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use mill_model::{IpNet, Ipv4Net};
use rustix::io::Errno;

use super::link::Owner;
use super::{MeshError, refused};
use crate::netlink::{self, ACKNOWLEDGED, DUMP, REPLACE, Request};

/// Kinds of messages (linux/rtnetlink.h).
const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
const GET_ROUTE: u16 = 26;

/// Attributes of a route.
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const PRIORITY: u16 = 6;
const SOURCE: u16 = 7;
const METRICS: u16 = 8;
const METRIC_LOCK: u16 = 1;
const METRIC_MTU: u16 = 2;

const INET: u8 = 2;
const INET6: u8 = 10;

/// The main table; a route that a person or a program has set; one without a gateway.
const MAIN: u8 = 254;
const STATIC: u8 = 4;
const LINK: u8 = 253;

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
        links.into_iter().filter(|link| link.alias.starts_with(crate::datapath::ALIAS_PREFIX));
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
    let request = |kind, flags, to: &Ipv4Net| {
        let head = [INET, to.prefix_len(), 0, 0, MAIN, TO_NODE, LINK, UNICAST, 0, 0, 0, 0];
        Request::new(kind, flags, &head)
            .with(DESTINATION, &to.addr().octets())
            .with(INTERFACE, &interface.to_ne_bytes())
            .with(PRIORITY, &u32::from(TO_NODE).to_ne_bytes())
    };

    let present = routes_of(TO_NODE)?;
    for (to, from) in wanted.iter().filter(|(to, _)| !present.contains(to)) {
        request(NEW_ROUTE, REPLACE, to).with(SOURCE, &from.octets()).ask(None)?;
    }
    for stale in present.iter().filter(|to| !wanted.contains_key(to)) {
        match request(DELETE_ROUTE, ACKNOWLEDGED, stale).ask(None) {
            Ok(_) | Err(Errno::SRCH) => {}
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
    let (family, bytes, least) = match to.addr() {
        IpAddr::V4(v4) => (INET, v4.octets().to_vec(), 0),
        IpAddr::V6(v6) => (INET6, v6.octets().to_vec(), MTU_V6_MIN),
    };
    let head = [family, to.prefix_len(), 0, 0, MAIN, STATIC, LINK, UNICAST, 0, 0, 0, 0];
    let (kind, flags) = if mtu.is_some() { (NEW_ROUTE, REPLACE) } else { (DELETE_ROUTE, ACKNOWLEDGED) };
    let request = Request::new(kind, flags, &head).with(DESTINATION, &bytes);
    let request = request.with(INTERFACE, &interface.to_ne_bytes());
    let request = match from {
        Some(from) => request.with(SOURCE, &from.octets()),
        None => request,
    };
    // `bpf_fib_lookup`, which checks the containers' packets, ignores an MTU that isn't locked (`ip_mtu_from_fib_result`).
    let locked: u32 = if family == INET { 1 << METRIC_MTU } else { 0 };
    let request = match mtu.map(|mtu| u32::from(mtu.max(least))) {
        Some(mtu) => request.nest(METRICS, |all| {
            all.with(METRIC_LOCK, &locked.to_ne_bytes()).with(METRIC_MTU, &mtu.to_ne_bytes())
        }),
        None => request,
    };
    match request.ask(None) {
        // There is none to delete.
        Err(Errno::SRCH) if mtu.is_none() => Ok(()),
        // The machine doesn't speak IPv6.
        Err(_) if to.addr().is_ipv6() => Ok(()),
        result => result.map(drop).map_err(refused("limit packets to a node")),
    }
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
