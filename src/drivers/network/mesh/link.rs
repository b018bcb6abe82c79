//! Interfaces and their addresses, by rtnetlink(7).
//!
//! # Why
//! An IPv4 address has no prefix, because the kernel would route its whole network, in which an office or a VPC may have addresses too.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use mill_drivers_system::netlink::link::Link;
use mill_drivers_system::netlink::{self, ACKNOWLEDGED, CREATE, DUMP, Request, change};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rustix::io::Errno;

use super::{Change, InterfaceAddress, MeshError, MeshSpec, refused, routes};

/// The kind of the request (linux/rtnetlink.h).
const GET_ADDRESS: u16 = 22;

/// Attributes of an address (linux/if_addr.h).
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;

/// Bytes of `struct ifaddrmsg`.
const ADDRESS_HEAD: usize = 8;

/// Owner of an interface: one Mill, identified by its directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Owner(String);

impl Owner {
    pub(super) fn of(home: &Path) -> Self {
        Self(format!("mill {}", home.display()))
    }

    /// Returns all interfaces of this Mill, no matter which backend carries them.
    pub(super) fn links(&self) -> Result<Vec<Link>, MeshError> {
        Ok(all()?.into_iter().filter(|link| link.alias == self.0).collect())
    }
}

/// The interfaces of one kind that are this Mill's.
#[derive(Debug, Clone)]
pub(super) struct Links {
    pub(super) owner: Owner,
    /// `tun` or `wireguard`.
    pub(super) kind: &'static str,
}

impl Links {
    /// The interface of this name, if it is there and can be used. Removes whatever else is this Mill's.
    pub(super) fn find(&self, name: &str, changes: &mut Vec<Change>) -> Result<Option<Link>, MeshError> {
        let mut found = None;
        for link in all()? {
            let is_ours = link.alias == self.owner.0;
            // One without an alias is half made: its maker has ended in between.
            let is_usable = link.kind == self.kind && (is_ours || link.alias.is_empty());
            match (link.name == name, is_usable) {
                (true, true) => found = Some(link),
                // This interface is ours, and another backend carried it until now.
                (_, false) | (false, _) if is_ours => remove(&link, changes)?,
                (true, false) => return Err(MeshError::Taken { name: link.name }),
                (false, _) => {}
            }
        }
        Ok(found)
    }

    /// Removes all that are this Mill's and of this kind.
    pub(super) fn clear(&self) -> Result<Vec<Change>, MeshError> {
        let mut changes = vec![];
        for link in self.owner.links()?.iter().filter(|link| link.kind == self.kind) {
            remove(link, &mut changes)?;
        }
        Ok(changes)
    }

    /// Makes an interface of this kind.
    pub(super) fn make(&self, name: &str) -> Result<(), MeshError> {
        let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Other(self.kind.to_owned()))]);
        change(Message::NewLink(message(0, vec![LinkAttribute::IfName(name.to_owned()), kind])), CREATE)
            .map_err(refused("make an interface"))
    }

    /// Makes the interface whose, as large and as addressed as it should be, and switches it on.
    pub(super) fn settle(
        &self,
        link: &Link,
        spec: &MeshSpec,
        changes: &mut Vec<Change>,
    ) -> Result<(), MeshError> {
        let mtu = u32::from(spec.interface.mtu);
        if link.alias != self.owner.0 || link.mtu != mtu || !link.is_up {
            let mut request = message(
                link.index,
                vec![LinkAttribute::Mtu(mtu), LinkAttribute::IfAlias(self.owner.0.clone())],
            );
            request.header.flags = LinkFlags::Up;
            request.header.change_mask = LinkFlags::Up;
            change(Message::NewLink(request), ACKNOWLEDGED).map_err(refused("set up an interface"))?;
            changes.push(Change::Link);
        }

        let found = addresses(link.index)?;
        let alone = |own: &InterfaceAddress| {
            if own.address.is_ipv4() { InterfaceAddress { prefix: 32, ..*own } } else { *own }
        };
        let wanted: BTreeSet<_> = spec.interface.addresses.iter().map(alone).collect();
        for net in wanted.difference(&found) {
            match change(Message::NewAddress(address(link.index, *net)), CREATE) {
                Ok(()) => changes.push(Change::Address(*net)),
                // The machine doesn't support IPv6, or it is disabled. Then no program there listens on such an
                // address either.
                Err(Errno::OPNOTSUPP | Errno::ACCESS | Errno::AFNOSUPPORT) if net.address.is_ipv6() => {}
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(refused("add an address")(errno)),
            }
        }

        // The address of an earlier version has a prefix, whose route is needed until these exist.
        routes::claim(link.index, &spec.routes()).map_err(refused("add the routes to other nodes"))?;
        for net in found.difference(&wanted) {
            match change(Message::DelAddress(address(link.index, *net)), ACKNOWLEDGED) {
                Ok(()) | Err(Errno::ADDRNOTAVAIL) => changes.push(Change::Stray(*net)),
                Err(errno) => return Err(refused("remove an address")(errno)),
            }
        }

        Ok(())
    }
}

fn message(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.attributes = attributes;
    link
}

fn all() -> Result<Vec<Link>, MeshError> {
    netlink::link::all().map_err(refused("list interfaces"))
}

/// The number of an interface. `None` if there is none of this name.
pub(super) fn index(name: &str) -> Result<Option<u32>, MeshError> {
    Ok(all()?.into_iter().find(|link| link.name == name).map(|link| link.index))
}

pub(super) fn remove(link: &Link, changes: &mut Vec<Change>) -> Result<(), MeshError> {
    match change(Message::DelLink(message(link.index, vec![])), ACKNOWLEDGED) {
        Ok(()) => changes.push(Change::Removed(link.name.clone())),
        Err(Errno::NODEV) => {}
        Err(errno) => return Err(refused("remove an interface")(errno)),
    }
    Ok(())
}

/// An interface's addresses, less those that the kernel gives to each by itself.
fn addresses(index: u32) -> Result<BTreeSet<InterfaceAddress>, MeshError> {
    let answers = Request::new(GET_ADDRESS, DUMP, &[0; ADDRESS_HEAD]).ask(None);
    let answers = answers.map_err(refused("list addresses"))?;
    let nets = answers.iter().filter_map(|answer| {
        let (head, attributes) = answer.split_first_chunk::<ADDRESS_HEAD>()?;
        let [_, prefix, _, _, number @ ..] = *head;
        let own =
            netlink::attribute(attributes, LOCAL).or_else(|| netlink::attribute(attributes, ADDRESS))?;
        let address = match <[u8; 4]>::try_from(own) {
            Ok(v4) => IpAddr::from(v4),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(own).ok()?),
        };
        let by_itself = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        (u32::from_ne_bytes(number) == index && !by_itself).then_some(InterfaceAddress { address, prefix })
    });
    Ok(nets.collect())
}

fn address(index: u32, net: InterfaceAddress) -> AddressMessage {
    let mut address = AddressMessage::default();
    address.header.family = if net.address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    address.header.prefix_len = net.prefix;
    address.header.index = index;
    address.attributes = vec![AddressAttribute::Local(net.address), AddressAttribute::Address(net.address)];
    address
}
