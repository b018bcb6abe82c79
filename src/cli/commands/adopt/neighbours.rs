//! Finds the containers that share a network or a volume with the projects of an adoption.
//!
//! Mill's containers can't join Docker's networks, and get copies of its volumes. So such projects move in one switch.

use std::collections::{BTreeMap, BTreeSet};

use mill_local::docker::Container;
use mill_model::ProjectName;

use super::docker_project::project_of;
use super::records::{listed, names};
use crate::error::CliError;
use crate::exit::Exit;

/// Fails if a container outside of these projects would lose their data or services. `all` are the engine's containers.
pub(super) fn check(projects: &BTreeSet<ProjectName>, all: &[Container]) -> Result<(), CliError> {
    let mut group = projects.clone();
    let mut reasons = BTreeSet::new();
    let mut stopped = BTreeSet::new();
    let mut has_strays = false;
    let mut size = 0;
    while size < group.len() {
        size = group.len();
        let (inside, outside): (Vec<_>, Vec<_>) = all
            .iter()
            .partition(|it| !it.is_one_off() && project_of(it).is_some_and(|name| group.contains(&name)));
        let used: BTreeSet<String> = inside.into_iter().flat_map(resources).collect();
        for other in outside {
            let Some(shared) = resources(other).find(|resource| used.contains(resource)) else { continue };
            match project_of(other).filter(|_| !other.is_one_off()) {
                Some(project) => {
                    if !all.iter().any(|it| it.state.running && project_of(it).as_ref() == Some(&project)) {
                        stopped.insert(project.clone());
                    }
                    if group.insert(project.clone()) {
                        reasons.insert(format!("the project {project} also uses {shared}"));
                    }
                }
                None if other.state.running => {
                    has_strays = true;
                    reasons.insert(format!("the container {} also uses {shared}", other.name()));
                }
                None => {}
            }
        }
    }
    if reasons.is_empty() {
        return Ok(());
    }

    let mut steps = vec![];
    if has_strays {
        steps.push("let those containers finish, or make them services of a Compose project".to_owned());
    }
    if !stopped.is_empty() {
        steps.push(format!(
            "start {}, or remove what you no longer need with `docker compose down`",
            listed(&stopped)
        ));
    }
    steps.push(format!("run `mill adopt {}`", names(&group)));
    let refused = CliError::new(Exit::Refused, format!("{} can't be adopted alone", listed(projects)));
    Err(reasons
        .into_iter()
        .fold(refused, CliError::because)
        .hint(format!("nothing was changed; {}", steps.join("; then "))))
}

/// Lists the volumes that the containers of several of these projects mount.
pub(super) fn shared_volumes(projects: &BTreeSet<ProjectName>, all: &[Container]) -> BTreeSet<String> {
    let mut users = BTreeMap::<&String, BTreeSet<ProjectName>>::new();
    for container in all.iter().filter(|it| !it.is_one_off()) {
        let Some(project) = project_of(container).filter(|name| projects.contains(name)) else { continue };
        for volume in container.mounts.iter().filter_map(|mount| mount.name.as_ref()) {
            users.entry(volume).or_default().insert(project.clone());
        }
    }
    users.into_iter().filter(|(_, projects)| projects.len() > 1).map(|(volume, _)| volume.clone()).collect()
}

fn resources(container: &Container) -> impl Iterator<Item = String> {
    let volumes = container
        .mounts
        .iter()
        .filter_map(|mount| mount.name.as_ref())
        .map(|name| format!("the volume {name}"));
    volumes.chain(container.networks().map(|name| format!("the network {name}")))
}
