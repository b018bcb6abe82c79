//! Finds the ports and routes that are probably open by mistake.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::plan::{self, WarningCode};
use mill_api::status::Alarm;
use mill_fsm::Cluster;
use mill_fsm::level::CHOICES;
use mill_model::choices::{DeployChoices, ServicePort};
use mill_model::ingress::covers;
use mill_model::route::{ANY_HOST, Route, wildcard_above};
use mill_model::{ProjectSpec, ServiceSpec};

use crate::plan::Notes;
use crate::warnings::Warning;

pub fn note_databases(choices: &DeployChoices, target: &ProjectSpec, notes: &mut Notes) {
    for port in choices.unconfirmed_ports(target).into_iter().filter(ServicePort::is_database) {
        let message = format!("its database port {} is published on every node, to anyone", port.port);
        let hint = format!(
            "other services don't need that: add `--close-port {port}`, or confirm it with `--open-port {port}`"
        );
        notes.entry(port.service).or_default().push(plan::Warning::new(WarningCode::Exposed, message, hint));
    }
}

/// Covers only Compose projects. A `listen` in a config file was written for a cluster.
pub(crate) fn public_databases(cluster: &Cluster) -> Vec<Warning> {
    if cluster.level < CHOICES {
        return vec![];
    }
    let mut warnings = vec![];
    for project in cluster.origins.keys().filter_map(|name| cluster.projects.get(name)) {
        let ports = cluster.choices(&project.name).unconfirmed_ports(&project.spec());
        for port in ports.into_iter().filter(ServicePort::is_database) {
            let subject = format!("{}/{port}", project.name);
            let detail = format!(": {subject}; deploy it with `--close-port {port}` or `--open-port {port}`");
            warnings.push(Warning::new(Alarm::PublicDatabase, &subject, detail).in_project(&project.name));
        }
    }
    warnings
}

pub(crate) fn open_hosts(service: &ServiceSpec) -> BTreeSet<String> {
    let protected: BTreeSet<&String> =
        service.routes.iter().filter(|route| route.rules.is_private()).map(|route| &route.host).collect();
    let hosts = service.routes.iter().map(|route| &route.host);
    hosts.filter(|host| !protected.is_empty() && !protected.contains(host)).cloned().collect()
}

/// Returns the protected routes whose pages anyone gets after a deploy. Those of the deploys before it count too.
pub fn opened_routes<'a>(cluster: &'a Cluster, target: &ProjectSpec) -> Vec<&'a Route> {
    let routes = || target.services.iter().flat_map(|service| &service.routes);
    let is_opened = |old: &&Route| {
        let hosts = [Some(old.host.clone()), wildcard_above(&old.host), Some(ANY_HOST.to_owned())];
        let host = hosts.into_iter().flatten().find(|host| routes().any(|new| new.host == *host));
        let receiver = routes()
            .filter(|new| Some(&new.host) == host.as_ref() && covers(&new.path, &old.path))
            .max_by_key(|new| new.path.len());
        receiver.is_some_and(|new| !new.rules.is_private() && new.rules.redirect.is_none())
    };

    let deployed =
        cluster.projects.get(&target.name).into_iter().flat_map(|project| project.services.values());
    let open = cluster.deploys.values().filter(|it| it.project == target.name && it.outcome.is_none());
    let earlier =
        deployed.map(|service| &*service.spec).chain(open.flat_map(|deploy| &deploy.target.services));
    let mut opened: Vec<&Route> = vec![];
    for route in
        earlier.flat_map(|spec| &spec.routes).filter(|route| route.rules.is_private()).filter(is_opened)
    {
        if opened.iter().all(|other| other.host != route.host || other.path != route.path) {
            opened.push(route);
        }
    }
    opened
}

pub fn removed_protections(cluster: &Cluster, target: &ProjectSpec) -> Vec<plan::Warning> {
    let warning = |route: &Route| {
        plan::Warning::new(
            WarningCode::ProtectionRemoved,
            format!("{}{} is protected today, and becomes open to anyone", route.host, route.path),
            "to keep it protected, deploy its route with `basic-auth`, `forward-auth` or `allow-networks`",
        )
    };
    opened_routes(cluster, target).into_iter().map(warning).collect()
}

/// Warns of the ports and hosts at which anyone gets the pages of a protected route.
pub(crate) fn open_ways(service: &ServiceSpec) -> Option<plan::Warning> {
    let mut by_host: BTreeMap<&String, Vec<&Route>> = BTreeMap::new();
    for route in &service.routes {
        by_host.entry(&route.host).or_default().push(route);
    }

    service.routes.iter().filter(|route| route.rules.is_private()).find_map(|protected| {
        let receivers = by_host.values().filter_map(|routes| {
            routes
                .iter()
                .filter(|route| covers(&route.path, &protected.path))
                .max_by_key(|route| route.path.len())
        });
        let hosts = receivers.filter(|route| {
            route.port == protected.port && !route.rules.is_private() && route.rules.redirect.is_none()
        });
        let ports = service
            .listen
            .iter()
            .filter(|it| it.port == protected.port && !it.loopback && it.allow_networks.is_empty());
        let ways: Vec<String> = hosts
            .map(|route| route.host.clone())
            .chain(ports.map(|port| format!("port {}", port.label())))
            .collect();
        (!ways.is_empty()).then(|| {
            plan::Warning::new(
                WarningCode::Exposed,
                format!(
                    "{}{} is protected, but the same service is open at {}",
                    protected.host,
                    protected.path,
                    ways.join(", ")
                ),
                "give each route the same rules, and don't publish its port",
            )
        })
    })
}
