//! Keeps a route or a published port served while a deploy passes it from one service to another.
//!
//! # Why
//! The steps of the two services end at different times. So while its owner has no replica, it leads to the other service.
//! Only replicas of the version that declares it count: a later one may rely on a proxy in front of it.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::sync::Arc;

use mill_fsm::{Cluster, Deploy};
use mill_model::ingress::{IngressTable, covers};
use mill_model::route::Route;
use mill_model::{ProjectSpec, ServiceSpec, Workload};

use super::{addresses, host_entry, path, port};
use crate::rotation::Rotation;
use crate::service_of;

pub(super) fn bridge(cluster: &Cluster, rotation: &Rotation, table: &mut IngressTable) {
    for deploy in cluster.active_deploys().into_values() {
        let before = || deploy.before.values().map(|service| &*service.spec);
        let name = |spec: &ServiceSpec| Workload { project: deploy.project.clone(), name: spec.name.clone() };
        for spec in before() {
            keep_passing(cluster, rotation, (&name(spec), spec), &deploy.target, table);
        }
        for spec in deploy.target.services.iter().chain(before()) {
            offer(cluster, rotation, (&name(spec), spec), table);
        }
        postpone_new_paths(deploy, table);
    }
}

/// Adds the routes and ports that a service has given up, and that their next service hasn't taken yet.
fn keep_passing(
    cluster: &Cluster,
    rotation: &Rotation,
    (service, spec): (&Workload, &ServiceSpec),
    target: &ProjectSpec,
    table: &mut IngressTable,
) {
    for route in spec
        .routes
        .iter()
        .filter(|route| target.services.iter().any(|next| next.name != spec.name && declares(next, route)))
    {
        let paths = &mut host_entry(cluster, table, &route.host).paths;
        paths.entry(route.path.clone()).or_insert_with(|| {
            let mut own = path(cluster, rotation, service, spec, route);
            keep_version(cluster, (service, spec), &mut Arc::make_mut(&mut own).replicas);
            own
        });
    }

    for published in spec.listen.iter().filter(|published| published.count.is_none()) {
        let mut others = target.services.iter().filter(|next| next.name != spec.name);
        if others.any(|next| next.listen.iter().any(|own| own.at == published.at)) {
            table.ports.entry(published.at).or_insert_with(|| {
                let mut own = port(cluster, rotation, service, published);
                keep_version(cluster, (service, spec), &mut Arc::make_mut(&mut own).replicas);
                own
            });
        }
    }
}

/// Leaves a new open path to the route above it, which has served it so far, until the new service has a replica.
fn postpone_new_paths(deploy: &Deploy, table: &mut IngressTable) {
    let before = || deploy.before.values().map(|service| &*service.spec);
    for route in deploy.target.services.iter().flat_map(|spec| &spec.routes) {
        let is_served_so_far = before().flat_map(|spec| &spec.routes).any(|old| is_above(old, route));
        if !is_served_so_far || before().any(|spec| declares(spec, route)) || route.rules.is_guarded() {
            continue;
        }
        if let Some(host) = table.hosts.get_mut(&route.host)
            && host
                .paths
                .get(&route.path)
                .is_some_and(|new| new.replicas.is_empty() && new.route.rules.redirect.is_none())
        {
            host.paths.remove(&route.path);
        }
    }
}

fn is_above(old: &Route, new: &Route) -> bool {
    old.host == new.host && covers(&old.path, &new.path)
}

fn declares(spec: &ServiceSpec, route: &Route) -> bool {
    spec.routes.iter().any(|own| own.host == route.host && own.path == route.path)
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
