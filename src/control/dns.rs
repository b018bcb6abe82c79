//! The names by which containers find services, their replicas, and nodes.
//!
//! # Why
//! A service is also known as `db.shop`, without the domain. The C library of musl never looks for a name with a dot in the
//! domains of `resolv.conf`, and glibc and Go ask for it as it is first. So that question must not leave the node: `.shop` is a
//! top-level domain, and the owner of `db.shop` there would be sent passwords.

mod networks;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;

use mill_fsm::{Alloc, Cluster};
use mill_model::container_network::gateway;
use mill_model::dns::{DOMAIN, DnsRecord, DnsTable, Lookup};
use mill_model::ports::{Protocol, ServicePort, ServiceTable};
use mill_model::{ProjectName, Workload};

pub use self::networks::add_clients;
use crate::rotation::Rotation;
use crate::services::endpoints;

/// The port of name servers.
const PORT: NonZeroU16 = NonZeroU16::new(53).unwrap();

/// Leads containers from the cluster's name server to their node's, which listens there. `None`: it doesn't, and requests are
/// refused at once.
pub fn entries(cluster: &Cluster, name_server: Option<SocketAddrV4>) -> ServiceTable {
    let entry = |(address, protocol)| {
        (ServicePort { address, port: Some(PORT), protocol }, name_server.into_iter().collect())
    };
    let protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
    protocols.filter_map(|protocol| Some((cluster.networks.name_server()?, protocol))).map(entry).collect()
}

/// The table of a node whose containers reach the name server at `listen`.
pub fn table(cluster: &Cluster, rotation: &Rotation, listen: Option<Ipv4Addr>) -> DnsTable {
    let mut table =
        DnsTable { listen, service_address: cluster.networks.name_server(), ..DnsTable::default() };
    let routes = cluster.routes();
    let websites = routes.iter().map(|(service, route)| (&service.project, route.host.as_str())).collect();
    for (service, address) in &cluster.addresses {
        let name = service_name(service);
        table.insert(&reverse_name(*address), DnsRecord::Name(name.clone()));
        for name in [Some(name), short_name(service, &websites)].into_iter().flatten() {
            table.records.entry(name.clone()).or_default();
            for record in networks::service_records(cluster, rotation, service) {
                table.insert(&name, record);
            }
            for address in networks::running(cluster, rotation, service) {
                table.insert(&format!("tasks.{name}"), DnsRecord::Address(address));
            }
            for alloc in rotation.replicas(cluster, service) {
                insert_replica(&mut table, cluster, &name, alloc);
            }
        }
    }
    for (service, spec) in cluster.served_services() {
        let Some(address) = cluster.addresses.get(&service) else { continue };
        for name in spec.aliases.iter().map(|alias| format!("{alias}.{}.{DOMAIN}", service.project)) {
            // During a deploy the name may still be that of a service.
            if table.find(&name) == Lookup::Missing {
                table.insert(&name, DnsRecord::Address(*address));
            }
        }
    }
    for alloc in cluster.allocs.values().filter(|alloc| alloc.is_live()) {
        let Some(address) = alloc.address else { continue };
        table.insert(&alloc_name(alloc), DnsRecord::Address(address));
        table.insert(&reverse_name(address), DnsRecord::Name(alloc_name(alloc)));
    }
    // A client of a removed service may still ask for it.
    for name in cluster.former_addresses.iter().filter_map(|(service, _)| short_name(service, &websites)) {
        table.records.entry(name).or_default();
    }
    for node in cluster.nodes.values() {
        let name = node_name(node);
        // A project may be called `node`. Its services come first.
        if let (IpAddr::V4(address), Lookup::Missing) = (node.address(), table.find(&name)) {
            table.insert(&name, DnsRecord::Address(address));
        }
        // Servers such as MariaDB look up the name of each client, and other name servers may take long to deny it.
        if let Some(address) = node.subnet.map(gateway) {
            let name = format!("gateway.{name}");
            table.insert(&name, DnsRecord::Address(address));
            table.insert(&reverse_name(address), DnsRecord::Name(name));
        }
    }
    table
}

/// Adds where each port of a replica is reached: the first one below the service's name, those with names as in RFC 2782.
fn insert_replica(table: &mut DnsTable, cluster: &Cluster, service: &str, alloc: &Alloc) {
    let Some(node) = cluster.nodes.get(&alloc.node) else { return };
    let host = if alloc.address.is_some() { alloc_name(alloc) } else { node_name(node) };
    let record = |address: &SocketAddrV4| DnsRecord::Replica { host: host.clone(), port: address.port() };
    let endpoints = endpoints(cluster, alloc);
    if let Some((_, first)) = endpoints.first() {
        table.insert(service, record(first));
    }
    for (port, address) in &endpoints {
        if let Some(name) = &port.name {
            table.insert(&format!("_{name}._{}.{service}", port.protocol), record(address));
        }
    }
}

/// The name by which the name of an address is asked for (RFC 1035 §3.5).
pub fn reverse_name(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("{d}.{c}.{b}.{a}.in-addr.arpa")
}

/// A service's name with the domain and without it.
pub fn names(service: &Workload) -> [String; 2] {
    [service_name(service), format!("{}.{}", service.name, service.project)]
}

pub fn service_name(service: &Workload) -> String {
    format!("{}.{}.{DOMAIN}", service.name, service.project)
}

/// The service's name without the domain. `None`: it is a website of the same project, whose visitors may be containers, too. Or
/// the project is called like the domain.
fn short_name(service: &Workload, websites: &BTreeSet<(&ProjectName, &str)>) -> Option<String> {
    let [_, name] = names(service);
    let hosts = [name.as_str(), &format!("*.{}", service.project)];
    let is_website = hosts.into_iter().any(|host| websites.contains(&(&service.project, host)));
    (!is_website && service.project.as_str() != DOMAIN).then_some(name)
}

fn alloc_name(alloc: &Alloc) -> String {
    format!("{}.{}.{DOMAIN}", alloc.id, alloc.workload.project)
}

fn node_name(node: &mill_fsm::Node) -> String {
    format!("{}.node.{DOMAIN}", node.facts.name)
}

#[cfg(test)]
mod tests {
    use mill_fsm::DeployKind;
    use mill_model::ports::Port;
    use mill_model::spec::{Route, ServiceSpec};

    use super::*;
    use crate::leader::tests::{World, project, service};

    #[test]
    fn service_has_its_address_at_once_and_replicas_while_they_are_healthy() {
        let mut world = World::new();
        let mut db = service("db", "db1", 2, &[]);
        let port = |name: Option<&str>, number: u16, protocol| Port {
            name: name.map(|name| name.parse().unwrap()),
            number: number.try_into().unwrap(),
            protocol,
        };
        db.container.ports = vec![port(None, 5432, Protocol::Tcp), port(Some("stats"), 9187, Protocol::Udp)];
        world.begin(&project("shop", vec![db], vec![]), DeployKind::Deploy);
        let count =
            |world: &World, rotation: &Rotation, name: &str| match table(&world.cluster, rotation, None)
                .find(name)
            {
                Lookup::Found(records) => Some(records.len()),
                Lookup::Missing | Lookup::Foreign => None,
            };
        let none = Rotation::default();
        assert_eq!(count(&world, &none, "db.shop.mill"), Some(1));
        assert_eq!(count(&world, &none, "_stats._udp.db.shop.mill"), None);
        world.settle("shop/db");
        assert_eq!(count(&world, &none, "db.shop.mill"), Some(3));
        assert_eq!(count(&world, &none, "_stats._udp.db.shop.mill"), Some(2));

        let node = world.cluster.nodes.values().next().unwrap();
        assert_eq!(count(&world, &none, &node_name(node)), Some(1));
        let [a, b, c, d] = world.cluster.addresses.values().next().unwrap().octets();
        assert_eq!(count(&world, &none, &format!("{d}.{c}.{b}.{a}.in-addr.arpa")), Some(1));
    }

    #[test]
    fn service_is_known_without_the_domain_unless_a_website_has_that_name() {
        let mut world = World::new();
        let port = Port { name: None, number: PORT, protocol: Protocol::Tcp };
        let with_port = |name, host: Option<&str>| {
            let mut service = service(name, name, 1, &[]);
            service.container.ports = vec![port.clone()];
            let route = |host: &str| Route::new(host, "/", PORT);
            service.routes = host.map(route).into_iter().collect();
            service
        };
        let services = vec![with_port("db", None), with_port("www", Some("www.shop"))];
        world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
        world.settle("shop/db");
        let table = table(&world.cluster, &Rotation::default(), None);
        assert_eq!(table.find("db.shop"), table.find("db.shop.mill"));
        assert!(matches!(table.find("db.shop"), Lookup::Found(records) if records.len() == 2));
        assert!(matches!(table.find("www.shop.mill"), Lookup::Found(_)));
        for name in ["www.shop", "shop", "other.shop"] {
            assert_eq!(table.find(name), Lookup::Foreign, "{name}");
        }
        assert_eq!(table.find("_stats._tcp.db.shop"), Lookup::Missing, "no other name server is asked");

        world.begin(&project("shop", vec![with_port("new", None)], vec![]), DeployKind::Deploy);
        world.settle("shop/new");
        world.begin(&project("shop", vec![with_port("new", None)], vec![]), DeployKind::Deploy);
        let table = super::table(&world.cluster, &Rotation::default(), None);
        assert!(
            matches!(table.find("db.shop"), Lookup::Found(records) if records.is_empty()),
            "it was removed"
        );
    }

    #[test]
    fn alias_leads_to_its_service() {
        let mut world = World::new();
        let db = ServiceSpec { aliases: vec!["app_db".to_owned()], ..service("db", "db1", 1, &[]) };
        world.begin(&project("shop", vec![db], vec![]), DeployKind::Deploy);
        let table = table(&world.cluster, &Rotation::default(), None);
        assert_eq!(table.find("app_db.shop.mill"), table.find("db.shop.mill"));
    }
}
