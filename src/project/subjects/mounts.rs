//! Finds the mounted paths whose files won't be what the user expects.

use std::fs;
use std::path::Path;

use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_api::plan::{Plan as Forecast, WarningCode};
use mill_compose::{LocalMount, Seed, UndeployedFiles};
use mill_model::spec::{ConfigFile, NodeMount, paths_overlap};
use mill_model::{Phase, ProjectSpec, Timestamp, WorkloadName};

use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// The state of the mounted paths of the node on which the command runs.
#[derive(Default)]
pub(crate) struct NodePaths {
    /// The paths that are gone, each with a service that still runs on it. Directories with data aren't among them.
    deleted: Vec<(WorkloadName, String)>,
    /// The same for the read-only directories that have lost all their files since the service started.
    emptied: Vec<(WorkloadName, String)>,
    /// The directories whose data the cluster knows to be missing.
    lost: Vec<String>,
}

impl NodePaths {
    pub(crate) async fn read(
        api: &Api,
        deployment: &Deployment,
        deployed: Option<&ProjectSpec>,
        allocs: &[Alloc],
    ) -> Result<Self, ProjectError> {
        let mut paths = Self::default();
        let missing = missing_directories(deployment);
        if !missing.is_empty() {
            let volumes = api.volumes().await?.into_iter();
            paths.lost =
                volumes.filter(|volume| volume.missing).filter_map(|volume| volume.directory).collect();
        }
        let Some(deployed) =
            deployed.filter(|spec| spec.containers().any(|it| !it.options.mounts.is_empty()))
        else {
            return Ok(paths);
        };

        let node = api.daemon().await?.node;
        for service in &deployment.spec.services {
            let mut running = allocs.iter().filter(|it| it.node == node && it.phase != Phase::Completed);
            let Some(alloc) = running.find(|alloc| alloc.workload.name == service.name) else { continue };
            let before =
                deployed.service(&service.name).into_iter().flat_map(|old| &old.container.options.mounts);
            let stays = |old: &&NodeMount| {
                service.container.options.mounts.iter().any(|new| new.source == old.source)
            };
            for NodeMount { source, read_only, volume, .. } in before.filter(stays) {
                // Of the project's writable paths, only files have no volume.
                let is_input =
                    *read_only || volume.is_none() && Path::new(source).starts_with(&deployment.directory);
                if is_input && missing.contains(source) {
                    paths.deleted.push((service.name.clone(), source.clone()));
                } else if *read_only && was_emptied_after(source, alloc.since) {
                    paths.emptied.push((service.name.clone(), source.clone()));
                }
            }
        }
        Ok(paths)
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let deleted = self.deleted.iter().map(|(service, path)| {
            Finding::new(FindingKind::MissingMount, format!("{path} doesn't exist"))
                .detail(format!("{service} mounts it, and a new container would get an empty directory"))
                .hint("build it again, put it back, or remove the mount")
        });
        deleted.chain(self.emptied.iter().map(|(service, path)| emptied(service, path))).collect()
    }

    /// Lists the missing directories that a deploy creates. A new one would be in the way of one that has the data.
    pub(crate) fn to_create(&self, deployment: &Deployment, forecast: Option<&Forecast>) -> Vec<String> {
        let waiting = forecast.iter().flat_map(|forecast| &forecast.services).filter(|service| {
            service.warnings.iter().any(|warning| warning.code == WarningCode::DataMissing)
        });
        let mounts = waiting
            .filter_map(|it| deployment.spec.service(&it.name))
            .flat_map(|it| it.container.writable_mounts());
        let lost: Vec<&String> = self.lost.iter().chain(mounts.map(|mount| &mount.source)).collect();

        let mut paths = missing_directories(deployment).to_vec();
        paths.retain(|path| lost.iter().all(|directory| !paths_overlap(directory, path)));
        paths.sort();
        paths.dedup();
        paths
    }
}

/// Names the local files that don't reach the containers. Unlike the file's other warnings, each deploy repeats these.
pub(crate) fn undeployed_files(deployment: &Deployment) -> Vec<Finding> {
    let mut findings = vec![];
    for LocalMount { source, undeployed, left_on_node, .. } in local_mounts(deployment) {
        if let Some(path) = left_on_node {
            let message =
                format!("{source} gets a new volume, without the project's earlier files in a node's {path}");
            let hint = "to use those, deploy on that node; once the volume exists, the mount needs `x-mill: {kind: host}` for that";
            findings.push(Finding::new(FindingKind::DataLeftOnNode, message).hint(hint));
        }
        let (message, otherwise) = match undeployed {
            None => continue,
            Some(UndeployedFiles::Edit { file, volume }) => (
                format!("{file} is newer than its volume, and isn't deployed"),
                format!(
                    "`mill volume import {}/{volume} DIRECTORY` replaces all of the volume's files",
                    deployment.spec.name
                ),
            ),
            Some(UndeployedFiles::CopiedCode { file }) => (
                format!("{file} looks like source code, and later deploys won't update it"),
                "`kind: data` confirms that it is data".to_owned(),
            ),
            Some(UndeployedFiles::CodeOnNode { file, directory }) => (
                format!("{file} isn't deployed: the containers run the code in the node's {directory}"),
                "`kind: host` confirms the node's directory".to_owned(),
            ),
            Some(UndeployedFiles::ConfigOnNode { path }) => (
                format!("{source} isn't deployed: the containers read the node's {path}"),
                "`kind: host` confirms that".to_owned(),
            ),
        };
        let kind = match undeployed {
            Some(UndeployedFiles::CopiedCode { .. } | UndeployedFiles::CodeOnNode { .. }) => {
                FindingKind::FrozenCode
            }
            _ => FindingKind::Warning,
        };
        let hint = format!(
            "to upload `{source}` with each deploy, give its mount `x-mill: {{kind: content}}`; {otherwise}"
        );
        findings.push(Finding::new(kind, message).hint(hint));
    }
    findings
}

/// Names the uploaded directories that have files in the deployed project, and none now.
pub(crate) fn emptied_uploads(deployment: &Deployment, deployed: &ProjectSpec) -> Vec<Finding> {
    let mut findings = vec![];
    for service in &deployment.spec.services {
        let Some(old) = deployed.service(&service.name) else { continue };
        let is_empty = |file: &&ConfigFile| file.entries.is_empty() && file.image.is_none();
        for file in service.container.options.files.iter().filter(is_empty) {
            if old.container.options.files.iter().any(|old| old.path == file.path && !is_empty(&old)) {
                findings.push(emptied(&service.name, &format!("the directory for {}", file.path)));
            }
        }
    }
    findings
}

/// Finds a running service that writes to a directory that becomes a volume. The copy would lack its last writes.
pub(crate) fn running_writer(deployment: &Deployment, seeds: &[Seed], allocs: &[Alloc]) -> Option<Finding> {
    let mut writers = deployment.compose.as_ref()?.model.deployed().storage.iter();
    writers.find_map(|(name, storage)| {
        let is_written = |seed: &&Seed| storage.mounts.values().any(|path| paths_overlap(path, &seed.source));
        let seed = seeds.iter().find(is_written)?;
        let message = format!("{} can't be copied into a volume yet", seed.source.display());
        let finding = Finding::new(FindingKind::RunningWriter, message)
            .detail(format!("{name} may still write there"))
            .hint(format!("run `mill up --move-data`, or `mill stop {name}` before you deploy"));
        allocs.iter().any(|alloc| alloc.workload.name == *name).then_some(finding)
    })
}

pub(crate) fn seeds(deployment: &Deployment) -> &[Seed] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.seeds)
}

pub fn local_mounts(deployment: &Deployment) -> &[LocalMount] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.local_mounts)
}

fn missing_directories(deployment: &Deployment) -> &[String] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.missing_directories)
}

fn emptied(service: &WorkloadName, what: &str) -> Finding {
    Finding::new(FindingKind::Warning, format!("{what} is empty now, so {service} has no files there"))
        .hint("if a build fills it, run that first")
}

fn was_emptied_after(path: &str, time: Timestamp) -> bool {
    let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    is_empty && fs::metadata(path).and_then(|it| it.modified()).is_ok_and(|at| Timestamp::from(at) > time)
}
