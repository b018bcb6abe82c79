//! Lists all routes. No caller may use a route that isn't here.

use crate::endpoint::Route;
use crate::{
    actors, adoption, allocs, archives, audit, backups, builders, certs, daemon, deploys, dns, doctor,
    events, exec, images, inspect, join, layers, load, logs, mesh, nodes, notify, plan, progress, projects,
    provider, rebalance, recovery, registries, routes, seal, secrets, services, settings, shipping, standbys,
    status, tasks, tokens, top, transfers, volumes, why,
};

/// The routes of each resource, in the order of docs/reference/api.md.
static RESOURCES: &[&[Route]] = &[
    status::ROUTES,
    nodes::ROUTES,
    &[services::LIST.route],
    &[allocs::LIST.route, allocs::SIGNAL.route],
    &[why::EXPLAIN.route],
    &[top::GET.route],
    &[load::GET.route],
    tasks::ROUTES,
    projects::ROUTES,
    &[plan::PLAN.route],
    deploys::ROUTES,
    &[progress::FOLLOW.route],
    secrets::ROUTES,
    routes::ROUTES,
    &[dns::EXPLAIN.route],
    settings::ROUTES,
    rebalance::ROUTES,
    volumes::ROUTES,
    transfers::ROUTES,
    standbys::ROUTES,
    backups::ROUTES,
    crate::rehearsals::ROUTES,
    provider::ROUTES,
    images::ROUTES,
    layers::ROUTES,
    builders::ROUTES,
    adoption::ROUTES,
    &[inspect::GET.route],
    &[exec::OPEN.route, exec::DEBUG.route, exec::FORWARD.route],
    &[archives::COPY.route],
    &[logs::FOLLOW.route, logs::RETAINED.route],
    &[events::LIST.route],
    &[audit::LIST.route],
    actors::ROUTES,
    &[mesh::GET.route],
    &[doctor::GET.route],
    certs::ROUTES,
    tokens::ROUTES,
    registries::ROUTES,
    notify::ROUTES,
    crate::domains::ROUTES,
    shipping::ROUTES,
    seal::ROUTES,
    daemon::ROUTES,
    join::ROUTES,
    recovery::ROUTES,
];

pub fn routes() -> impl Iterator<Item = &'static Route> {
    RESOURCES.iter().copied().flatten()
}

/// The route that answers `method` at `path`.
pub fn find(method: &str, path: &str) -> Option<&'static Route> {
    // HEAD is GET without the body (RFC 9110 §9.3.2).
    let method = if method == "HEAD" { "GET" } else { method };
    routes().find(|route| route.method == method && route.names_in(path).is_some())
}

/// The methods that `path` takes, as `Allow` says them (RFC 9110 §10.2.1); empty: there is no such path.
pub fn methods(path: &str) -> String {
    let of_path = |route: &&Route| route.names_in(path).is_some();
    let mut methods: Vec<&str> = routes().filter(of_path).map(|route| route.method).collect();
    methods.extend(methods.contains(&"GET").then_some("HEAD"));
    methods.sort_unstable();
    methods.join(", ")
}

#[cfg(test)]
mod tests;
