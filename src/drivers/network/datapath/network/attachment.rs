//! Sets up the inside of a container's network namespace, and describes the container in the alias of its interface.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::{panic, thread};

use mill_drivers_system::host::Uplink;
use mill_model::{ContainerName, ContainerOptions, Ipv4Net};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::error::{NetworkError, at, refused};
use super::links;
use crate::datapath::netns;

/// Bits of the map `permissions` in `network.bpf.c`.
const MAY_LEAVE_CLUSTER: u32 = 1;
const MAY_ASK_METADATA: u32 = 2;
const HAS_IPV6: u32 = 4;
const IS_SEALED: u32 = 16;
/// Only the daemon reads this one.
const MANAGES_NETWORK: u32 = 8;

/// The connection of a container in private mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    pub address: Ipv4Addr,
    pub(super) mtu: Option<u32>,
    is_internal: bool,
    is_sealed: bool,
    has_metadata: bool,
    /// True if it has `NET_ADMIN`.
    manages_network: bool,
    /// The choice that its sysctls make.
    ipv6: Option<bool>,
    /// The kernel parameters of `eth0`, which doesn't exist yet when runc sets the others.
    sysctls: BTreeMap<String, String>,
}

/// A container that has a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AttachedContainer {
    pub(super) name: ContainerName,
    pub(super) address: Ipv4Addr,
    /// Its first process.
    pub(super) pid: u32,
    /// The kernel's number for its network namespace.
    pub(super) cookie: u64,
    pub(super) permissions: u32,
}

impl Attachment {
    pub fn new(address: Ipv4Addr, options: &ContainerOptions) -> Self {
        let mut sysctls = options.sysctls.clone();
        sysctls.retain(|name, _| Self::is_own_sysctl(name));
        let disables_ipv6 =
            |scope| Some(options.sysctls.get(&format!("net.ipv6.conf.{scope}.disable_ipv6"))? != "0");
        // Files of VPN clients set `all` to 0 for the sake of their tunnel.
        let is_off = ["all", "default"].into_iter().any(|scope| disables_ipv6(scope) == Some(true));
        let ipv6 = disables_ipv6(links::INSIDE).map(|disables| !disables).or(is_off.then_some(false));
        Self {
            address,
            ipv6,
            manages_network: options.adds_capability("NET_ADMIN"),
            mtu: options.network.mtu,
            is_internal: options.network.is_internal(),
            is_sealed: options.sealed,
            has_metadata: options.metadata,
            sysctls,
        }
    }

    /// Returns true if a kernel parameter belongs to the container's interface.
    pub fn is_own_sysctl(name: &str) -> bool {
        name.starts_with("net.") && name.split('.').any(|part| part == links::INSIDE)
    }

    /// Returns true if the container is to have IPv6, in a cluster that allows it.
    pub(super) fn wants_ipv6(&self) -> bool {
        // A VPN client that covers only IPv4 would leak through it.
        !self.is_internal && self.ipv6.unwrap_or_else(|| !self.manages_network && Uplink::v6().is_some())
    }

    pub(super) fn permissions(&self, has_ipv6: bool) -> u32 {
        let bits = [
            (MAY_LEAVE_CLUSTER, !self.is_internal),
            (MAY_ASK_METADATA, self.has_metadata),
            (HAS_IPV6, has_ipv6),
            (IS_SEALED, self.is_sealed),
            (MANAGES_NETWORK, self.manages_network),
        ];
        bits.into_iter().filter_map(|(bit, is_set)| is_set.then_some(bit)).sum()
    }

    /// Sets up `eth0` in this thread's namespace, and returns the namespace's cookie.
    pub(super) fn configure(&self, address: Ipv4Net, gateway: Ipv4Addr) -> Result<u64, NetworkError> {
        links::set_ipv6(links::INSIDE, false);
        for (name, value) in &self.sysctls {
            let path = format!("/proc/sys/{}", name.replace('.', "/"));
            fs::write(&path, value).map_err(at(path))?;
        }
        links::raise_inside(address, gateway).map_err(refused("set up a container's interface"))?;
        netns::cookie().map_err(refused("identify a network namespace"))
    }
}

impl AttachedContainer {
    pub(super) const fn may_leave_cluster(&self) -> bool {
        self.permissions & MAY_LEAVE_CLUSTER != 0
    }

    pub(super) const fn has_ipv6(&self) -> bool {
        self.permissions & HAS_IPV6 != 0
    }

    pub(super) const fn manages_network(&self) -> bool {
        self.permissions & MANAGES_NETWORK != 0
    }

    /// Later versions read this text from running containers. They may append words.
    pub(super) fn alias(&self, owner: &str) -> String {
        let Self { name, address, pid, cookie, permissions } = self;
        format!("{owner} {name} {address} {pid} {cookie} {permissions}")
    }

    pub(super) fn read(alias: &str, owner: &str) -> Option<Self> {
        let mut words = alias.strip_prefix(owner)?.split_whitespace();
        Some(Self {
            name: words.next()?.parse().ok()?,
            address: words.next()?.parse().ok()?,
            pid: words.next()?.parse().ok()?,
            cookie: words.next()?.parse().ok()?,
            permissions: words.next()?.parse().ok()?,
        })
    }
}

/// Runs `work` on a thread that ends in the namespace, so that no other work can happen there.
pub fn in_namespace<T: Send>(
    namespace: &File,
    work: impl FnOnce() -> Result<T, NetworkError> + Send,
) -> Result<T, NetworkError> {
    let enter = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(refused("enter a network namespace"))?;
        work()
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, enter).map_err(refused("start a thread"))?;
        thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_keeps_its_format() {
        let alias = "mill:0badcafe web-7k2f.3 172.16.0.2 4711 8193 1";
        let container = AttachedContainer::read(alias, "mill:0badcafe").unwrap();
        assert_eq!((container.pid, container.cookie, container.permissions), (4711, 8193, MAY_LEAVE_CLUSTER));
        assert_eq!(container.alias("mill:0badcafe"), alias);
        assert_eq!(AttachedContainer::read(alias, "mill:00000000"), None);
    }
}
