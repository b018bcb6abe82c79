//! Finds the differences between a project's files and its containers that make an adoption unsafe.
//!
//! The files may have been edited since `docker compose up`, or may have had variables from a shell.

use std::collections::{BTreeMap, BTreeSet};

use mill_compose::Model;
use mill_local::docker::Container;
use mill_model::{ProjectSpec, ServiceSpec};
use serde_json::Value;

use super::docker_project::RunningProject;

/// Docker's own networks, on which containers don't find each other by name.
const BUILT_IN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

/// Returns a sentence for each difference. None has a variable's value.
pub(super) fn find(docker: &RunningProject, model: &Model, spec: &ProjectSpec) -> Vec<String> {
    let mut found = neighbours(docker);
    // That form is a Compose file again, in which each `$` is doubled.
    let file: Value =
        serde_json::from_str(&model.to_json().to_string().replace("$$", "$")).unwrap_or_default();
    let services = model.summaries();
    for service in services.iter().filter(|service| service.is_selected && service.replicas > 0) {
        let key = &service.key;
        let Some(container) = docker.containers_of(key).next() else {
            found.push(format!("{key} is needed by another service, but has no container"));
            continue;
        };
        let running = docker.containers_of(key).filter(|it| it.state.running).count();
        if running > service.replicas as usize {
            found.push(format!(
                "{key} runs {running} containers, but its `deploy.replicas` is {}",
                service.replicas
            ));
        }

        let definition = file.get("services").and_then(|all| all.get(key)).unwrap_or(&Value::Null);
        let changed = changed_variables(docker, container, definition);
        if !changed.is_empty() {
            found.push(format!("{key} runs with different values of {}", changed.join(", ")));
        }
        if has_other_command(container, definition) {
            found.push(format!("{key} runs with a different `command`"));
        }
        found.extend(spec.service(&service.name).into_iter().flat_map(|spec| new_ports(docker, key, spec)));
    }

    for container in docker.containers.iter().filter(|it| it.state.running) {
        let is_defined = services.iter().any(|service| container.label("service") == Some(&service.key));
        if !is_defined && !container.mounts.iter().any(|mount| mount.source.ends_with("/docker.sock")) {
            found.push(format!("{} runs, but its service isn't in the files", container.name()));
        }
        if container.state.paused || container.host_config.auto_remove {
            found.push(format!("{} is paused, or would be deleted when it stops", container.name()));
        }
    }
    found
}

/// Finds the other containers that would lose the project's data or services.
fn neighbours(docker: &RunningProject) -> Vec<String> {
    let mut found = vec![];
    for other in &docker.others {
        let volumes =
            docker.containers.iter().flat_map(|it| &it.mounts).filter_map(|mount| mount.name.as_ref());
        let volumes: BTreeSet<_> = volumes
            .filter(|name| other.mounts.iter().any(|mount| mount.name.as_ref() == Some(name)))
            .collect();
        found.extend(
            volumes
                .iter()
                .map(|name| format!("{} also uses the volume {name}; stop that container", other.name())),
        );

        for network in
            other.network_settings.networks.keys().filter(|name| !BUILT_IN_NETWORKS.contains(&name.as_str()))
        {
            if docker
                .containers
                .iter()
                .any(|it| it.state.running && it.network_settings.networks.contains_key(network))
            {
                found.push(format!("{} shares the network {network}, which Mill's containers can't join; stop it, or connect the two through a published port", other.name()));
            }
        }
    }
    found
}

fn changed_variables(docker: &RunningProject, container: &Container, definition: &Value) -> Vec<String> {
    let actual = variables(&container.config.env);
    let mut expected =
        docker.images.get(&container.image).map(|image| variables(&image.config.env)).unwrap_or_default();
    for (name, value) in definition.get("environment").and_then(Value::as_object).into_iter().flatten() {
        match value.as_str() {
            Some(value) => _ = expected.insert(name, value),
            None if !actual.contains_key(name.as_str()) => _ = expected.remove(name.as_str()),
            None => {}
        }
    }
    let names: BTreeSet<&&str> = actual.keys().chain(expected.keys()).collect();
    names
        .into_iter()
        .filter(|name| actual.get(*name) != expected.get(*name))
        .map(ToString::to_string)
        .collect()
}

fn variables(lines: &[String]) -> BTreeMap<&str, &str> {
    lines.iter().filter_map(|line| line.split_once('=')).collect()
}

fn has_other_command(container: &Container, definition: &Value) -> bool {
    let words = match definition.get("command") {
        Some(Value::Array(words)) => words.iter().map(|word| word.as_str().map(str::to_owned)).collect(),
        Some(Value::String(line)) => shlex::split(line),
        _ => None,
    };
    // Versions of Compose differ in how they split a line.
    let letters = |words: &[String]| words.concat().replace(|letter: char| !letter.is_alphanumeric(), "");
    words.is_some_and(|words| !words.is_empty() && letters(&words) != letters(&container.config.cmd))
}

/// Finds the ports that Mill would open to more clients than Docker does.
fn new_ports(docker: &RunningProject, key: &str, spec: &ServiceSpec) -> Vec<String> {
    let public = spec.listen.iter().filter(|port| !port.loopback);
    let new = public.filter(|port| {
        !docker.containers_of(key).flat_map(Container::bindings).any(|(_, binding)| {
            let is_as_wide =
                !port.addresses.is_empty() || ["", "0.0.0.0", "::"].contains(&binding.host_ip.as_str());
            is_as_wide
                && !binding.is_loopback()
                && binding.host_port.split('-').next() == Some(&port.at.number.to_string())
        })
    });
    new.map(|port| format!("{key} would publish port {} to more clients than it does now", port.label()))
        .collect()
}
