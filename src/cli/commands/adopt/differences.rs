//! Finds the differences between a project's files and its containers that make an adoption unsafe.
//!
//! The files may have been edited since `docker compose up`, or may have had variables from a shell.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mill_compose::{Model, ServiceSummary};
use mill_local::docker::{Container, ContainerConfig};
use mill_model::image::DEFAULT_TAG;
use mill_model::{ImageRef, ProjectSpec, ServiceSpec};
use serde_json::Value;

use super::docker_project::RunningProject;

/// Returns a sentence for each difference. None has a variable's value.
pub(super) fn find(docker: &RunningProject, model: &Model, spec: &ProjectSpec) -> Vec<String> {
    let mut found = vec![];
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
        let changed = changed_keys(docker, container, definition);
        found.extend(changed.iter().map(|name| format!("{key} runs with a different `{name}`")));
        found.extend(lost_ports(container, key, definition));
        found.extend(spec.service(&service.name).into_iter().flat_map(|spec| new_ports(docker, key, spec)));
    }

    found.extend(unfit_containers(docker, &services));
    found
}

/// Finds the running containers whose service is gone from the files, and those that couldn't be started again.
pub(super) fn unfit_containers(docker: &RunningProject, services: &[ServiceSummary]) -> Vec<String> {
    let mut found = vec![];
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

/// Lists the keys, other than variables, mounts and ports, for which a container has another value than its definition.
fn changed_keys(docker: &RunningProject, container: &Container, definition: &Value) -> Vec<&'static str> {
    let actual = &container.config;
    let of_image = docker.images.get(&container.image).map_or(actual, |image| &image.config);
    let text = |key: &str| definition.get(key).and_then(Value::as_str).filter(|text| !text.is_empty());
    let list = |pointer: &str| definition.pointer(pointer).and_then(words).filter(|words| !words.is_empty());
    // Versions of Compose differ in how they split a line.
    let letters = |words: &[String]| words.concat().replace(|letter: char| !letter.is_alphanumeric(), "");
    let has_entrypoint = definition.get("entrypoint").is_some_and(|value| !value.is_null());

    let image = text("image").filter(|_| definition.get("build").is_none()).and_then(image_name);
    let command = list("/command")
        .or_else(|| (!has_entrypoint && definition.get("command").is_none()).then(|| of_image.cmd.clone()));
    let entrypoint = list("/entrypoint").or_else(|| (!has_entrypoint).then(|| of_image.entrypoint.clone()));
    let directory = Path::new("/").join(text("working_dir").unwrap_or(&of_image.working_dir));
    let test = list("/healthcheck/test").filter(|_| actual.healthcheck.test != ["NONE"]);
    let changes = [
        ("image", image.zip(image_name(&actual.image)).is_some_and(|(wanted, own)| wanted != own)),
        ("command", command.is_some_and(|words| letters(&words) != letters(&actual.cmd))),
        ("entrypoint", entrypoint.is_some_and(|words| letters(&words) != letters(&actual.entrypoint))),
        ("user", text("user").unwrap_or(&of_image.user) != actual.user),
        ("working_dir", directory != Path::new("/").join(&actual.working_dir)),
        ("hostname", text("hostname").is_some_and(|name| name != actual.hostname)),
        ("healthcheck", test.is_some_and(|words| letters(&words) != letters(&actual.healthcheck.test))),
        ("labels", has_other_routers(container, of_image, definition)),
    ];
    changes.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key).collect()
}

fn words(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Array(words) => words.iter().map(|word| word.as_str().map(str::to_owned)).collect(),
        Value::String(line) => shlex::split(line),
        _ => None,
    }
}

/// Returns `None` for an image's ID.
fn image_name(text: &str) -> Option<ImageRef> {
    let image: ImageRef = text.parse().ok().filter(|_| !text.starts_with("sha256:"))?;
    Some(ImageRef { tag: image.tag.clone().or_else(|| Some(DEFAULT_TAG.to_owned())), ..image })
}

/// Compares the labels from which routes are made. Mill ignores the others.
fn has_other_routers(container: &Container, image: &ContainerConfig, definition: &Value) -> bool {
    let is_router = |name: &str| name.starts_with("traefik.");
    let written = definition.get("labels").and_then(Value::as_object).into_iter().flatten();
    let mut expected: BTreeMap<&str, &str> =
        image.labels.0.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    expected.extend(written.map(|(name, value)| (name.as_str(), value.as_str().unwrap_or_default())));
    expected.retain(|name, _| is_router(name));
    let actual = container.config.labels.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    definition.get("label_file").is_none() && !actual.filter(|(name, _)| is_router(name)).eq(expected)
}

/// Finds the ports that Docker publishes, and the files don't.
fn lost_ports(container: &Container, key: &str, definition: &Value) -> Vec<String> {
    let ports = definition.get("ports").and_then(Value::as_array).into_iter().flatten();
    let written: Vec<&str> = ports.filter_map(|port| port.get("published")?.as_str()).collect();
    let is_written = |number: u16| {
        written.iter().map(|range| range.split_once('-').unwrap_or((range, range))).any(|(first, last)| {
            first.parse().is_ok_and(|first: u16| first <= number)
                && last.parse().is_ok_and(|last: u16| number <= last)
        })
    };
    let published = container.bindings().filter_map(|(_, binding)| binding.host_port.parse().ok());
    let lost: BTreeSet<u16> = published.filter(|number| *number != 0 && !is_written(*number)).collect();
    lost.iter().map(|number| format!("{key} publishes port {number}, which the files don't")).collect()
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
