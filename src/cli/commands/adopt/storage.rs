//! Decides what becomes of each volume and bind mount of Docker's containers.
//!
//! Mounts are matched by their paths in the container, so the rules for the names of volumes don't matter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_api::names::in_mill;
use mill_local::docker::{Container, Mount, Volume};
use mill_model::limits::NAME_LENGTH_MAX;
use mill_model::names::VolumeName;
use mill_model::volume::ReplicaPath;
use mill_model::{Bytes, ContainerSpec, ProjectSpec};
use mill_project::deployment::ComposeProject;

use super::docker_project::RunningProject;

#[derive(Debug, Default)]
pub(super) struct StoragePlan {
    pub(super) copies: BTreeMap<VolumeName, VolumeCopy>,
    /// Paths of the node that Mill's containers mount too.
    pub(super) in_place: BTreeSet<String>,
    /// The project's volumes that its files don't use.
    pub(super) unused: Vec<String>,
    /// A sentence for each mount that Mill's containers would lack.
    pub(super) obstacles: Vec<String>,
    shared: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct VolumeCopy {
    pub(super) docker_name: String,
    pub(super) source: PathBuf,
    pub(super) size: Option<Bytes>,
    /// Present for an anonymous volume.
    pub(super) owner: Option<ReplicaPath>,
}

impl StoragePlan {
    /// `shared` has the directories for the volumes that several projects use.
    pub(super) fn make(
        docker: &RunningProject,
        project: &ComposeProject,
        spec: &ProjectSpec,
        shared: &BTreeMap<String, String>,
    ) -> Self {
        let mut plan = Self { shared: shared.clone(), ..Self::default() };
        for service in project.model.summaries() {
            let wanted =
                spec.workloads().find(|(name, ..)| **name == service.name).map(|(_, container, _)| container);
            for (container, slot) in
                docker.containers_of(&service.key).take(service.replicas.max(1) as usize).zip(0..)
            {
                for mount in container.mounts.iter().filter(|mount| mount.kind != "tmpfs") {
                    let volume = mount.name.as_ref().and_then(|name| docker.volumes.get(name));
                    let anonymous = volume.filter(|it| {
                        it.is_anonymous() && it.is_plain() && !wanted.is_some_and(|it| replaces(it, mount))
                    });
                    if let Some(volume) = anonymous {
                        // A task starts with empty ones.
                        if spec.tasks.iter().all(|task| task.name != service.name) {
                            plan.add_anonymous(
                                volume,
                                ReplicaPath {
                                    service: service.name.clone(),
                                    slot,
                                    path: mount.destination.clone(),
                                },
                            );
                        }
                    } else if wanted.is_some_and(|wanted| !plan.add_mount(project, wanted, mount, volume)) {
                        let source = mount.name.as_ref().unwrap_or(&mount.source);
                        plan.obstacles.push(format!(
                            "{} mounts {source} at {}, which Mill can't take over with these files",
                            service.key, mount.destination
                        ));
                    }
                }
                plan.obstacles.extend(wanted.into_iter().flat_map(|wanted| new_mounts(container, wanted)));
            }
        }
        plan.add_unmounted(docker, project);
        plan
    }

    /// Returns false if Mill's container wouldn't have the same data.
    fn add_mount(
        &mut self,
        project: &ComposeProject,
        wanted: &ContainerSpec,
        mount: &Mount,
        volume: Option<&Volume>,
    ) -> bool {
        let is_here = |path: &String| Path::new(path) == Path::new(&mount.destination);
        let source = volume.and_then(|volume| volume.options.get("device")).unwrap_or(&mount.source);
        if let Some(bind) = wanted.options.mounts.iter().find(|bind| is_here(&bind.path)) {
            if let Some(directory) = volume.and_then(|volume| self.shared.get(&volume.name)) {
                return Path::new(&bind.source).starts_with(directory);
            }
            self.in_place.insert(bind.source.clone());
            return Path::new(&bind.source) == Path::new(source);
        }
        match (wanted.volumes.iter().find(|own| is_here(&own.path)), volume) {
            (Some(own), Some(volume)) if volume.is_plain() => {
                own.is_persistent()
                    && !self.shared.contains_key(&volume.name)
                    && !own.cloud
                    && self
                        .add_copy(own.name.clone(), VolumeCopy { size: own.size(), ..VolumeCopy::of(volume) })
            }
            (Some(own), Some(_)) => own.export().is_some_and(|export| export.ends_with(source.as_str())),
            (Some(_), None) => {
                project.conversion.seeds.iter().any(|seed| Path::new(source).starts_with(&seed.source))
            }
            (None, Some(_)) => false,
            (None, None) => {
                let mut uploads = wanted
                    .options
                    .files
                    .iter()
                    .map(|file| &file.path)
                    .chain(wanted.secrets.iter().map(|secret| &secret.path));
                source.ends_with("/docker.sock")
                    || uploads.any(|path| Path::new(path).starts_with(&mount.destination))
            }
        }
    }

    /// Returns false if that would merge two of Docker's volumes, or split one.
    fn add_copy(&mut self, name: VolumeName, copy: VolumeCopy) -> bool {
        let is_consistent = self
            .copies
            .iter()
            .all(|(other, known)| (*other == name) == (known.docker_name == copy.docker_name));
        self.copies.entry(name).or_insert(copy);
        is_consistent
    }

    fn add_anonymous(&mut self, volume: &Volume, owner: ReplicaPath) {
        let suffix = format!("-{:.6}", volume.name);
        let name =
            format!("{:.1$}{suffix}", format!("anon-{}", owner.service), NAME_LENGTH_MAX - suffix.len());
        let obstacle =
            format!("{} shares its anonymous volume at {} with another service", owner.service, owner.path);
        if !name.parse().is_ok_and(|name| {
            self.add_copy(name, VolumeCopy { owner: Some(owner), ..VolumeCopy::of(volume) })
        }) {
            self.obstacles.push(obstacle);
        }
    }

    /// Adds the volumes of the services that don't run, so that they find their data later.
    fn add_unmounted(&mut self, docker: &RunningProject, project: &ComposeProject) {
        let file = project.model.to_json();
        let renamed = project.model.origin().volumes;
        for volume in docker.volumes.values().filter(|volume| volume.is_plain()) {
            if self.shared.contains_key(&volume.name)
                || self.copies.values().any(|copy| copy.docker_name == volume.name)
            {
                continue;
            }
            let is_own = volume.labels.compose("project") == Some(&docker.source.name);
            let key = volume
                .labels
                .compose("volume")
                .filter(|key| is_own && file.get("volumes").and_then(|all| all.get(key)).is_some());
            match renamed.get(&volume.name).cloned().or_else(|| in_mill(key?).parse().ok()) {
                Some(name) if !self.copies.contains_key(&name) => {
                    self.copies.insert(name, VolumeCopy::of(volume));
                }
                _ if is_own => self.unused.push(volume.name.clone()),
                _ => {}
            }
        }
    }
}

impl VolumeCopy {
    fn of(volume: &Volume) -> Self {
        Self { docker_name: volume.name.clone(), source: volume.mountpoint.clone(), size: None, owner: None }
    }
}

/// Returns true if the files have another kind of mount in the place of an anonymous volume.
fn replaces(wanted: &ContainerSpec, mount: &Mount) -> bool {
    let is_here = |path: &str| Path::new(path) == Path::new(&mount.destination);
    wanted.mount_paths().any(is_here)
        && !wanted.options.anonymous_volumes.iter().any(|volume| is_here(&volume.path))
}

/// Finds the mounts that were added to the files later. The data that they are meant for is still in the container.
fn new_mounts(container: &Container, wanted: &ContainerSpec) -> Vec<String> {
    let paths = wanted
        .persistent_volumes()
        .map(|volume| &volume.path)
        .chain(wanted.options.mounts.iter().map(|mount| &mount.path));
    let new = paths.filter(|path| {
        !container.mounts.iter().any(|mount| Path::new(path) == Path::new(&mount.destination))
    });
    new.map(|path| format!("{} doesn't have the mount at {path} that the files have", container.name()))
        .collect()
}
