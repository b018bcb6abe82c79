//! Files by which a container resolves names: `/etc/hosts` with the node's names and its own, `/etc/hostname`, and
//! `/etc/resolv.conf`.
//!
//! # Why
//! A program that looks up its own host name (a JVM, Erlang) fails or waits for a name server if the name can't be
//! resolved.

use std::fs;
use std::net::IpAddr;

use mill_model::container_network::{gateway, subnet_of};
use mill_model::spec::HOST_GATEWAY;

use crate::containers::Launch;

/// Hosts file of the node, and the minimal entries that every node would have.
const NODES: &str = "/etc/hosts";
const LEAST: &str = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n";

/// The files of a container, by their name in `/etc`. Without a name server of its own it sees the node's
/// `resolv.conf`.
pub(super) fn files(launch: &Launch) -> Vec<(&'static str, String)> {
    let known = if launch.options.network.mode.has_own_namespace() {
        LEAST.to_owned()
    } else {
        fs::read_to_string(NODES).unwrap_or_else(|_| LEAST.to_owned())
    };
    let resolv_conf = launch.resolver.as_ref().map(|resolver| ("resolv.conf", resolver.file()));
    let names = [("hosts", with_name(&known, launch)), ("hostname", format!("{}\n", launch.hostname))];
    names.into_iter().chain(resolv_conf).collect()
}

fn with_name(known: &str, launch: &Launch) -> String {
    let end = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
    let is_connected = launch.attachment.is_some() || launch.network_of.is_some();
    let node = match launch.address {
        IpAddr::V4(address) if is_connected => gateway(subnet_of(address)).into(),
        address => address,
    };
    let line = |(name, address): (&String, &String)| match address.as_str() {
        HOST_GATEWAY => format!("{node} {name}\n"),
        address => format!("{address} {name}\n"),
    };
    // The first line of a name counts.
    let extra: String = launch.options.extra_hosts.iter().map(line).collect();
    let short = launch.hostname.split_once('.').filter(|_| is_connected);
    let short = short.map(|(first, _)| format!(" {first}")).unwrap_or_default();
    format!("{extra}{known}{end}{} {}{short}\n", launch.address, launch.hostname)
}

#[cfg(test)]
mod tests {
    use mill_drivers_system::host::resolvers::Resolver;

    use super::*;

    #[test]
    fn its_own_name_stands_behind_what_the_node_knows() {
        let launch = crate::containers::oci::tests::web();
        for (known, wanted) in [
            ("", "10.0.0.1 web-2222\n"),
            ("127.0.0.1 localhost\n", "127.0.0.1 localhost\n10.0.0.1 web-2222\n"),
            ("127.0.0.1 localhost", "127.0.0.1 localhost\n10.0.0.1 web-2222\n"),
        ] {
            assert_eq!(with_name(known, &launch), wanted);
        }
    }

    #[test]
    fn container_has_a_resolv_conf_of_its_own_if_it_has_a_name_server() {
        let names = |launch: &Launch| files(launch).iter().map(|(name, _)| *name).collect::<Vec<_>>();
        let plain = crate::containers::oci::tests::web();
        assert_eq!(names(&plain), ["hosts", "hostname"]);
        let resolver = Resolver {
            address: [10, 98, 0, 1].into(),
            domains: vec!["shop.mill".to_owned()],
            search: vec![],
            options: vec![],
        };
        assert_eq!(
            names(&Launch { resolver: Some(resolver), ..plain }),
            ["hosts", "hostname", "resolv.conf"]
        );
    }
}
