//! Warns of a deploy's effects on secrets and on the nodes' network.

use mill_api::plan::{Warning, WarningCode};
use mill_fsm::Cluster;
use mill_model::spec::EnvVar;
use mill_model::spec::NetworkMode;
use mill_model::template::Part;
use mill_model::{ContainerSpec, ProjectSpec, ServiceSpec};

use crate::plan::Notes;

/// Returns the warnings for the services and tasks that `target` adds or changes.
pub fn of(cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let last = cluster.last_spec(&target.name);
    let mut notes = Notes::new();
    for (name, container, _) in target.workloads() {
        let before = last.iter().flat_map(ProjectSpec::workloads).find(|(old, ..)| *old == name);
        let before = before.map(|(_, container, _)| container);
        let mut warnings = vec![];
        if before != Some(container) {
            warnings.extend(before.into_iter().flat_map(|old| dropped_secrets(old, container)));
            warnings.extend(node_network(container));
        }
        let published = |spec: &ServiceSpec| (spec.listen.clone(), spec.container.options.network.mode);
        let old_ports = last.as_ref().and_then(|spec| spec.service(name)).map(published);
        warnings.extend(
            target.service(name).filter(|spec| Some(published(spec)) != old_ports).and_then(client_address),
        );
        warnings.extend(target.service(name).and_then(crate::exposure::open_ways));
        notes.insert(name.clone(), warnings);
    }
    notes
}

/// Finds variables that had a secret and are now plain text, as after `PASSWORD=` in a copy of `.env.example`.
fn dropped_secrets(old: &ContainerSpec, new: &ContainerSpec) -> Vec<Warning> {
    let has_secret =
        |variable: &&EnvVar| variable.value.parts.iter().any(|part| matches!(part, Part::Secret(_)));
    let plain = new.env.iter().filter(|variable| !has_secret(variable));
    let dropped =
        plain.filter(|variable| old.env.iter().filter(has_secret).any(|it| it.name == variable.name));
    let warning = |variable: &EnvVar| {
        Warning::new(
            WarningCode::SecretChanged,
            format!("{} no longer gets its stored secret", variable.name),
            "an empty variable replaces the secret; an unset one keeps it",
        )
    };
    dropped.map(warning).collect()
}

fn node_network(container: &ContainerSpec) -> Option<Warning> {
    let options = &container.options;
    let is_admin =
        options.privileged || options.cap_add.iter().any(|name| name == "NET_ADMIN" || name == "ALL");
    (is_admin && options.network.mode == NetworkMode::Mapped).then(|| Warning::new(
        WarningCode::NodeNetwork,
        "NET_ADMIN acts on the node's network, so the container's routes and firewall rules can disconnect the node",
        "use private mode (`x-mill: {network: private}` or `network \"private\"`), unless the container is meant to configure the node",
    ))
}

fn client_address(service: &ServiceSpec) -> Option<Warning> {
    let is_public = service.listen.iter().any(|port| !port.loopback);
    (is_public && !service.container.options.network.is_private()).then(|| Warning::new(
        WarningCode::ClientAddress,
        "clients of its published ports appear with a node's address, so don't trust or block them by address",
        "in private mode (`x-mill: {network: private}` or `network \"private\"`) the program sees the real address; `allow-networks` of `listen` checks it too",
    ))
}
