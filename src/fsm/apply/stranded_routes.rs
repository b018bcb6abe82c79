//! Leaves a route or a published port with its service if the service that was to take it doesn't run.
//!
//! # Why
//! A stateful service keeps its new config when another service fails. A route that it had given to that service would be gone.
//! The site would be down, or a protected path would fall to the open route above it.

use std::sync::Arc;

use mill_model::ingress::covers;
use mill_model::route::{PublishedPort, Route};
use mill_model::{ProjectSpec, ServiceSpec};

use crate::cluster::Cluster;
use crate::deploy::Deploy;
use crate::level::LATE_KEPT_SERVICES;
use crate::project::Service;

impl Cluster {
    /// Applies the rule to the services of a deploy that hasn't succeeded.
    pub(super) fn return_stranded_routes(&mut self, deploy: &Deploy) {
        let Some(project) = self.projects.get_mut(&deploy.project) else { return };
        if self.level < LATE_KEPT_SERVICES {
            return;
        }

        let mut actual = project.spec();
        keep(&mut actual, &deploy.target, deploy.before.values());
        for spec in actual.services {
            if let Some(service) = project.services.get_mut(&spec.name).filter(|it| *it.spec != spec) {
                service.spec = Arc::new(spec);
            }
        }
    }
}

/// Gives the services of `actual` their `earlier` routes and ports that only the `intended` config serves.
///
/// A route whose list of users the new version doesn't have refuses everyone.
pub(super) fn keep<'a>(
    actual: &mut ProjectSpec,
    intended: &ProjectSpec,
    earlier: impl Iterator<Item = &'a Service>,
) {
    for Service { spec: earlier, .. } in earlier {
        let routes: Vec<Route> =
            earlier.routes.iter().filter(|route| is_stranded(route, actual, intended)).cloned().collect();
        let is_stranded_port = |port: &&PublishedPort| publishes(intended, port) && !publishes(actual, port);
        let ports: Vec<PublishedPort> = earlier.listen.iter().filter(is_stranded_port).cloned().collect();

        if let Some(ServiceSpec { routes: own_routes, listen, .. }) =
            actual.services.iter_mut().find(|service| service.name == earlier.name)
        {
            own_routes.extend(routes);
            listen.extend(ports);
        }
    }
}

fn is_stranded(route: &Route, actual: &ProjectSpec, intended: &ProjectSpec) -> bool {
    let is_served =
        |route: &Route| routes(actual).any(|own| own.host == route.host && own.path == route.path);
    let is_successor = |next: &&Route| next.host == route.host && covers(&next.path, &route.path);
    let successor = routes(intended).filter(is_successor).max_by_key(|next| next.path.len());
    !is_served(route) && successor.is_some_and(|next| !is_served(next))
}

fn routes(spec: &ProjectSpec) -> impl Iterator<Item = &Route> {
    spec.services.iter().flat_map(|service| &service.routes)
}

fn publishes(spec: &ProjectSpec, port: &PublishedPort) -> bool {
    spec.services.iter().flat_map(|service| &service.listen).any(|own| own.at == port.at)
}
