//! Decides which containers may reach a service.
//!
//! # Why
//! - **The caller's node refuses.** Containers in mapped mode share their node's address, so the replica's node can't tell who connects.
//! - **The ports of replicas are closed, not service addresses.** Everybody can learn those ports from SRV records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use mill_fsm::Cluster;
use mill_model::isolation::{Callers, IsolationTable};
use mill_model::networks::unique_local;
use mill_model::{NodeId, ServiceSpec, Workload};

use crate::networks::Memberships;

/// The services that not all may reach, with those who may. Tasks in private mode are among them.
pub fn closed_services(cluster: &Cluster) -> BTreeMap<Workload, BTreeSet<Callers>> {
    // A removed service stays closed until its last replica has stopped.
    let running = cluster
        .allocs
        .values()
        .filter(|alloc| alloc.is_live() && !alloc.is_wanted())
        .filter_map(|alloc| Some((alloc.workload.clone(), crate::service_of(cluster, alloc)?)));
    let services: BTreeMap<Workload, &ServiceSpec> = running.chain(cluster.served_services()).collect();
    let memberships = Memberships::of(cluster);
    let of_networks = memberships.callers();
    let workloads: BTreeSet<&Workload> = services.keys().chain(&memberships.private).collect();
    let closed = workloads.into_iter().filter_map(|workload| {
        let mut callers: BTreeSet<Callers> = match services.get(workload).map_or(&[][..], |spec| &spec.allow)
        {
            [] if memberships.private.contains(workload) => {
                let networks = memberships.networks.get(workload).into_iter().flatten();
                networks.filter_map(|network| of_networks.get(network)).flatten().cloned().collect()
            }
            [] if cluster.settings.isolate => [Callers::Project(workload.project.clone())].into(),
            [] => return None,
            allowed => allowed.iter().cloned().collect(),
        };
        callers.insert(Callers::One(workload.clone()));
        // A sidecar's packets have its owner's address.
        for (sidecar, owner) in &memberships.sidecars {
            if callers.contains(&Callers::One(sidecar.clone())) {
                callers.insert(Callers::One(owner.clone()));
            }
        }
        (!callers.contains(&Callers::All)).then(|| (workload.clone(), callers))
    });
    closed.collect()
}

/// The table of a node.
pub fn table(cluster: &Cluster, here: NodeId) -> IsolationTable {
    let mut table = IsolationTable { callers: closed_services(cluster), ..IsolationTable::default() };
    let live = cluster.allocs.values().filter(|alloc| alloc.is_live());
    table.members = live.filter_map(|alloc| Some((alloc.address?, alloc.workload.clone()))).collect();
    if table.callers.is_empty() {
        return table;
    }
    let own = cluster.allocs_on(here).filter(|alloc| alloc.is_live());
    table.allocs = own.map(|alloc| (alloc.id.clone(), alloc.workload.clone())).collect();
    // A network of n services has n² pairs, and the kernel needs only those whose caller runs here.
    let local: BTreeSet<&Workload> = table.allocs.values().collect();
    for callers in table.callers.values_mut() {
        callers.retain(|caller| !matches!(caller, Callers::One(workload) if !local.contains(workload)));
    }
    for service in table.callers.keys() {
        for alloc in cluster.allocs_of(service).filter(|alloc| alloc.is_live()) {
            let Some(node) = cluster.nodes.get(&alloc.node) else { continue };
            // A program that speaks IPv6 alone listens there.
            let v6 = cluster.networks.mesh.map(|_| IpAddr::V6(unique_local(&cluster.id, alloc.node.0)));
            for port in &alloc.status.ports {
                let number = port.seen.map_or(port.mapped.get(), |seen| seen.port());
                let addresses =
                    v6.into_iter().chain([node.address()]).map(|address| SocketAddr::new(address, number));
                table
                    .ports
                    .extend(addresses.map(|address| ((address, port.declared.protocol), service.clone())));
            }
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use mill_fsm::{Command, DeployKind};
    use mill_model::SettingsChange;
    use mill_model::ports::{Port, Protocol};

    use super::*;
    use crate::leader::tests::{World, project, service};

    #[test]
    fn service_is_closed_by_its_list_or_else_by_the_setting() {
        let mut world = World::new();
        let allowing = |name, callers: &[&str]| {
            let mut spec = service(name, name, 1, &[]);
            let number = 5432.try_into().unwrap();
            spec.container.ports = vec![Port { name: None, number, protocol: Protocol::Tcp }];
            ServiceSpec { allow: callers.iter().map(|text| text.parse().unwrap()).collect(), ..spec }
        };
        let services =
            vec![allowing("db", &["shop/web", "stats/*"]), allowing("web", &[]), allowing("api", &["*/*"])];
        world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
        world.settle("shop/db");
        let closed = |world: &World| -> Vec<String> {
            let line = |(service, callers): (Workload, BTreeSet<Callers>)| {
                callers.iter().fold(format!("{service}:"), |line, callers| format!("{line} {callers}"))
            };
            closed_services(&world.cluster).into_iter().map(line).collect()
        };
        assert_eq!(closed(&world), ["shop/db: shop/db shop/web stats/*"]);
        let table = table(&world.cluster, NodeId(1));
        let db = world.cluster.allocs.values().find(|alloc| alloc.workload.name.as_str() == "db").unwrap();
        let address = db.status.ports[0].reached_at(world.cluster.nodes[&db.node].address());
        assert_eq!(table.ports[&(address, Protocol::Tcp)], db.workload);
        assert!(table.ports.values().all(|service| *service == db.workload));
        assert_eq!(table.allocs[&db.id], db.workload);

        let isolate = SettingsChange { isolate: Some(true), ..SettingsChange::default() };
        world.apply(Command::ChangeSettings(isolate)).unwrap();
        assert_eq!(closed(&world), ["shop/db: shop/db shop/web stats/*", "shop/web: shop/web shop/*"]);
    }
}
