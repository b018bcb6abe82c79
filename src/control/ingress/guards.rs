//! Protects a path for as long as any version that protects it may serve it.
//!
//! # Why
//! Routes change when a service's last replica is replaced. But the first new replica may already have the pages that a guard is
//! for, the guard may pass from one service to another, and a rollback that fails leaves new replicas running.

use mill_fsm::Cluster;
use mill_model::ingress::{IngressPath, IngressTable};
use mill_model::route::{Route, RouteRules};
use mill_model::{ProjectName, ServiceSpec, Workload};

use super::path;
use crate::rotation::Rotation;
use crate::service_of;

pub(super) fn add_for_other_versions(cluster: &Cluster, rotation: &Rotation, table: &mut IngressTable) {
    for (project, spec) in other_versions(cluster) {
        let service = Workload { project: project.clone(), name: spec.name.clone() };
        for route in spec.routes.iter().filter(|route| route.rules.is_guarded()) {
            for name in former_hosts(table, &service, spec).into_iter().chain([route.host.clone()]) {
                let route = Route { host: name, ..route.clone() };
                let Some((_, host)) = table.host(&route.host) else { continue };
                if !host.find(&route.path).is_some_and(|present| lacks_guard(present, project, &route)) {
                    continue;
                }

                // A new host takes the other paths of the wildcard that has served it so far.
                let mut host = host.clone();
                host.paths.insert(route.path.clone(), path(cluster, rotation, &service, spec, &route));
                table.hosts.insert(route.host, host);
            }
        }
    }
}

/// Lists the hosts that lead to a service, although one of its versions has no route for them. They lead to its pages too.
fn former_hosts(table: &IngressTable, service: &Workload, version: &ServiceSpec) -> Vec<String> {
    let paths = table.paths().filter(|path| path.service == *service);
    let hosts = paths.map(|path| &path.route.host);
    hosts.filter(|host| version.routes.iter().all(|route| route.host != **host)).cloned().collect()
}

/// Lists the services before and after each running deploy, and those of the replicas that have another version than their service.
fn other_versions(cluster: &Cluster) -> Vec<(&ProjectName, &ServiceSpec)> {
    let mut all = vec![];
    for (project, deploy) in cluster.active_deploys() {
        let before = deploy.before.values().map(|service| &*service.spec);
        all.extend(before.chain(&deploy.target.services).map(|spec| (project, spec)));
    }
    for alloc in cluster.allocs.values().filter(|alloc| alloc.is_wanted() && !alloc.is_task) {
        let Workload { project, name } = &alloc.workload;
        let present = cluster.projects.get(project).and_then(|it| it.services.get(name));
        if present.is_some_and(|present| present.version.hash != alloc.version.hash) {
            all.extend(service_of(cluster, alloc).map(|spec| (project, spec)));
        }
    }
    all
}

/// Returns true if requests for a guarded route reach its project by a route that may let more clients in.
fn lacks_guard(present: &IngressPath, project: &ProjectName, guarded: &Route) -> bool {
    let rules = &present.route.rules;
    let is_same_route = present.route.host == guarded.host && present.route.path == guarded.path;
    let is_weaker = !rules.is_guarded()
        || guarded.rules.is_private() && !(is_same_route && rules.is_private())
        || is_same_route && is_stricter(&guarded.rules, rules);
    present.service.project == *project && is_weaker
}

/// Returns true if `new` has all checks of `old`, and a further one. Another `forward-auth` may not run yet, so it doesn't count.
fn is_stricter(new: &RouteRules, old: &RouteRules) -> bool {
    let removes_more_headers =
        new.forward_auth.as_ref().zip(old.forward_auth.as_ref()).is_some_and(|(new, old)| {
            new.service == old.service
                && new.headers.len() > old.headers.len()
                && old.headers.iter().all(|header| new.headers.contains(header))
        });
    let adds_users =
        new.basic_auth.is_some() && old.basic_auth.is_none() && new.forward_auth == old.forward_auth;
    new.allow_networks == old.allow_networks
        && (adds_users || removes_more_headers && new.basic_auth == old.basic_auth)
}
