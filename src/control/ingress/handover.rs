//! Keeps a route or a published port served while a deploy passes it from one service to another.
//!
//! # Why
//! The steps of the two services end at different times. So while its owner has no replica, it leads to the other service.
//! Only replicas of the version that declares it count: a later one may rely on a proxy in front of it.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::sync::Arc;

use mill_fsm::Cluster;
use mill_model::ingress::IngressTable;
use mill_model::{ServiceSpec, Workload};

use super::{addresses, path, port};
use crate::rotation::Rotation;
use crate::service_of;

pub(super) fn bridge(cluster: &Cluster, rotation: &Rotation, table: &mut IngressTable) {
    for deploy in cluster.active_deploys().into_values() {
        let before = deploy.before.values().map(|service| &*service.spec);
        for spec in deploy.target.services.iter().chain(before) {
            let service = Workload { project: deploy.project.clone(), name: spec.name.clone() };
            offer(cluster, rotation, (&service, spec), table);
        }
    }
}

/// Gives a service those of its routes and ports for which another service of its project has no replica.
fn offer(
    cluster: &Cluster,
    rotation: &Rotation,
    (service, spec): (&Workload, &ServiceSpec),
    table: &mut IngressTable,
) {
    let is_unserved = |owner: &Workload, replicas: &BTreeSet<SocketAddrV4>| {
        replicas.is_empty() && owner.project == service.project && owner != service
    };

    for route in &spec.routes {
        let present = table.hosts.get_mut(&route.host).and_then(|host| host.paths.get_mut(&route.path));
        let Some(present) = present.filter(|it| is_unserved(&it.service, &it.replicas)) else { continue };
        let mut own = path(cluster, rotation, service, spec, route);
        keep_version(cluster, (service, spec), &mut Arc::make_mut(&mut own).replicas);
        if !own.replicas.is_empty() && present.route.rules.redirect.is_none() {
            *present = own;
        }
    }

    for published in spec.listen.iter().filter(|published| published.count.is_none()) {
        let present = table.ports.get_mut(&published.at);
        let Some(present) = present.filter(|it| is_unserved(&it.service, &it.replicas)) else { continue };
        let mut own = port(cluster, rotation, service, published);
        keep_version(cluster, (service, spec), &mut Arc::make_mut(&mut own).replicas);
        if !own.replicas.is_empty() {
            *present = own;
        }
    }
}

/// Removes the replicas that run another container than `spec`.
fn keep_version(
    cluster: &Cluster,
    (service, spec): (&Workload, &ServiceSpec),
    replicas: &mut BTreeSet<SocketAddrV4>,
) {
    for alloc in cluster.allocs_of(service).filter(|alloc| alloc.is_live()) {
        if service_of(cluster, alloc).is_none_or(|own| own.container != spec.container) {
            for address in addresses(cluster, alloc).unwrap_or_default() {
                replicas.remove(&address);
            }
        }
    }
}
