//! Routes with the replicas behind them, for the ingress of a node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Alloc, Cluster, Runnable};
use mill_model::AllocId;
use mill_model::ingress::{IngressPath, IngressTable, SealedCertificate};
use mill_model::spec::Route;

use crate::leader::DownNodes;
use crate::services::{is_serving, port_address};

/// The routes of all projects. One without a healthy replica is in the table, too: its visitors are told to come again.
pub fn table(cluster: &Cluster, down: &DownNodes) -> IngressTable {
    let certificates = &cluster.certificates;
    let acme_thumbprint = certificates.account.as_ref().map(|account| account.thumbprint.clone());
    let trusted_proxies = cluster.settings.trusted_proxies.clone();
    let mut table = IngressTable { acme_thumbprint, trusted_proxies, ..IngressTable::default() };
    for (service, route) in cluster.routes() {
        let replicas = cluster.allocs_of(&service).filter(|alloc| is_serving(alloc, down));
        let replicas = replicas.filter_map(|alloc| address(cluster, alloc, route)).collect();
        let host = table.hosts.entry(route.host.clone()).or_default();
        let issued = certificates.hosts.get(&route.host).and_then(|host| host.issued.as_ref());
        host.certificate = issued.map(|issued| SealedCertificate {
            chain: Arc::clone(&issued.chain),
            key: Arc::clone(&issued.sealed_key),
        });
        // A route moves to another service of its project once the service before has given it up.
        host.paths.entry(route.path.clone()).or_insert_with(|| {
            let Route { websocket, h2c, https_off, .. } = *route;
            Arc::new(IngressPath { service, websocket, h2c, https_off, replicas })
        });
    }
    table
}

/// A replica whose visitors are still waiting for answers when it has to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainingReplica {
    /// Addresses at which ingresses reach it.
    pub addresses: BTreeSet<SocketAddrV4>,
    /// Longest wait for the answers.
    pub timeout: Duration,
}

/// Returns how visitors reach a replica. `None`: no route leads to its service.
pub fn draining(cluster: &Cluster, alloc: &AllocId) -> Option<DrainingReplica> {
    let alloc = cluster.allocs.get(alloc)?;
    let IpAddr::V4(node) = cluster.nodes.get(&alloc.node)?.address() else { return None };
    let timeout = cluster.runnables.get(&alloc.version.hash)?.container().stop.drain;
    let has_route = cluster.routes().iter().any(|(service, _)| *service == alloc.workload);
    let addresses = alloc.status.ports.iter().map(|port| port_address(node, port)).collect();
    has_route.then_some(DrainingReplica { addresses, timeout })
}

/// A replica's address for a route. During an update a new version may have its port elsewhere than the old one.
fn address(cluster: &Cluster, alloc: &Alloc, route: &Route) -> Option<SocketAddrV4> {
    let IpAddr::V4(node) = cluster.nodes.get(&alloc.node)?.address() else { return None };
    let own = match cluster.runnables.get(&alloc.version.hash)? {
        Runnable::Service(spec) => {
            spec.routes.iter().find(|own| own.host == route.host && own.path == route.path)
        }
        Runnable::Task(_) => None,
    };
    let has = |number| alloc.status.ports.iter().find(|port| port.declared.number == number);
    let port = own.and_then(|own| has(own.port)).or_else(|| has(route.port))?;
    Some(port_address(node, port))
}

#[cfg(test)]
mod tests {
    use mill_fsm::DeployKind;
    use mill_model::ports::{Port, Protocol};

    use super::*;
    use crate::leader::tests::{World, project, service};

    fn web(image: &str, port: u16) -> mill_model::ServiceSpec {
        let mut web = service("web", image, 2, &[]);
        let number = port.try_into().unwrap();
        web.container.ports = vec![Port { name: None, number, protocol: Protocol::Tcp }];
        let (host, path) = ("shop.test".to_owned(), "/".to_owned());
        web.routes = vec![Route { host, path, websocket: true, h2c: false, https_off: false, port: number }];
        web
    }

    #[test]
    fn route_leads_to_healthy_replicas_of_both_versions_during_an_update() {
        let mut world = World::new();
        world.begin(&project("shop", vec![web("v1", 3000)], vec![]), DeployKind::Deploy);
        let found = |world: &World, down: &DownNodes| {
            let table = table(&world.cluster, down);
            table.find("shop.test", "/x").map(|path| path.replicas.len())
        };
        assert_eq!(found(&world, &DownNodes::new()), Some(0), "nothing serves yet");
        world.settle("shop/web");
        assert_eq!(found(&world, &DownNodes::new()), Some(2));
        let replicas =
            table(&world.cluster, &DownNodes::new()).find("shop.test", "/").unwrap().replicas.clone();
        let draining = |alloc| draining(&world.cluster, alloc).unwrap().addresses;
        assert_eq!(world.cluster.allocs.keys().flat_map(draining).collect::<BTreeSet<_>>(), replicas);
        assert_eq!(found(&world, &[mill_model::NodeId(1)].into()), Some(0), "its node is down");
        world.begin(&project("shop", vec![web("v2", 8080)], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(found(&world, &DownNodes::new()), Some(2));
    }
}
