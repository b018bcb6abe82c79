//! Finds the directories of nodes whose place a volume takes in a project's files, and the obstacles to moving their data.

use std::collections::BTreeSet;
use std::path::Path;

use mill_api::allocs::Alloc;
use mill_api::volumes::Volume;
use mill_model::spec::paths_overlap;
use mill_model::{Bytes, ContainerSpec, NodeName, Phase, ProjectSpec, VolumeId, WorkloadName};

use super::choices::list;
use crate::deployment::Deployment;
use crate::finding::{Finding, FindingKind};

/// A directory of a node, and the volume that it becomes.
#[derive(Clone, PartialEq, Eq)]
pub struct DirectoryCopy {
    pub node: NodeName,
    pub source: String,
    pub volume: VolumeId,
    pub size: Option<Bytes>,
}

/// The written directories in whose place a deploy mounts volumes.
#[derive(Clone, Default)]
pub struct DataMoves {
    pub copies: Vec<DirectoryCopy>,
    /// The deployed services and tasks that may write to those directories.
    writers: BTreeSet<WorkloadName>,
    /// The services and cron jobs that read or write there.
    pub users: BTreeSet<WorkloadName>,
}

impl DataMoves {
    pub(crate) fn find(deployed: &ProjectSpec, target: &ProjectSpec, volumes: &[Volume]) -> Self {
        let mut moves = Self::default();
        for (name, new, _) in target.workloads() {
            let before = deployed.workloads().filter(|(old, ..)| *old == name);
            for mount in before.flat_map(|(_, old, _)| old.writable_mounts()) {
                let is_source = |it: &&Volume| {
                    it.project == target.name && !it.deleted && it.directory.as_ref() == Some(&mount.source)
                };
                let mut successors =
                    new.persistent_volumes().filter(|it| Path::new(&it.path) == Path::new(&mount.path));
                let (Some(directory), Some(successor)) =
                    (volumes.iter().find(is_source), successors.find(|it| it.subpath.is_none()))
                else {
                    continue;
                };
                let copy = DirectoryCopy {
                    node: directory.node.clone(),
                    source: mount.source.clone(),
                    volume: VolumeId::new(&target.name, &successor.name),
                    size: successor.size(),
                };
                if !moves.copies.contains(&copy) {
                    moves.copies.push(copy);
                }
            }
        }
        let writers = deployed
            .workloads()
            .filter(|(_, it, _)| it.writable_mounts().any(|it| moves.overlaps(&it.source)));
        let writers: BTreeSet<WorkloadName> = writers.map(|(name, ..)| name.clone()).collect();

        // Any other task that is stored without a run wouldn't run in the next deploy either.
        let jobs =
            deployed.tasks.iter().filter(|it| it.schedule.is_some()).map(|it| (&it.name, &it.container));
        let users =
            deployed.services.iter().map(|it| (&it.name, &it.container)).chain(jobs).filter(|(name, it)| {
                writers.contains(*name) || moves.copies.iter().any(|copy| mounts(it, &copy.source))
            });
        Self { users: users.map(|(name, _)| name.clone()).collect(), writers, ..moves }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    pub(crate) fn sources(&self) -> BTreeSet<String> {
        self.copies.iter().map(|copy| copy.source.clone()).collect()
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &VolumeId> {
        self.copies.iter().map(|copy| &copy.volume)
    }

    fn overlaps(&self, path: &str) -> bool {
        self.copies.iter().any(|copy| paths_overlap(&copy.source, path))
    }

    /// Lists the reasons why the directories can't be moved.
    pub(crate) fn obstacles(&self, deployment: &Deployment, volumes: &[Volume]) -> Vec<Finding> {
        let target = &deployment.spec;
        let refusal = |message: String| Finding::new(FindingKind::UnmovableData, message);
        let mut findings = vec![];
        for DirectoryCopy { source, volume, .. } in &self.copies {
            if volumes.iter().any(|it| it.id() == *volume && !it.deleted) {
                findings.push(refusal(format!("{source} can't be moved into {volume}, which exists")).hint(format!(
                    "without `--move-data`, the deploy uses that volume as it is. If it has no files that the directory lacks, run `mill volume delete {volume}` and try again"
                )));
            }
            if volumes
                .iter()
                .any(|it| it.missing && it.project == target.name && it.directory.as_ref() == Some(source))
            {
                findings.push(
                    refusal(format!("the data of {source} is missing"))
                        .hint("`mill status` says how to recover it"),
                );
            }
            if let Some(other) = self.copies.iter().find(|it| it.volume == *volume && it.source > *source) {
                let message = format!("{source} and {} would both be moved into {volume}", other.source);
                findings.push(refusal(message).hint("give each of them its own volume"));
            }
            let changed = target.workloads().filter(|(_, it, _)| mounts(it, source)).map(|(name, ..)| name);
            if let Some(name) = changed.chain(self.users.intersection(&deployment.request.keep)).next() {
                let message =
                    format!("{name} still mounts {source}, and wouldn't share its files with {volume}");
                findings.push(
                    refusal(message)
                        .hint(format!("mount the volume in {name} too, and deploy it with the others")),
                );
            }
        }
        findings
    }

    /// For a deploy that moves nothing: names the volumes that were filled while their directories are still written.
    pub(crate) fn outdated_copies(&self, volumes: &[Volume], allocs: &[Alloc]) -> Vec<Finding> {
        let Some(writer) = self.running_writer(allocs) else { return vec![] };
        let exists = |copy: &&DirectoryCopy| volumes.iter().any(|it| it.id() == copy.volume && !it.deleted);
        let finding = |DirectoryCopy { source, volume, .. }: &DirectoryCopy| {
            let message = format!("{volume} lacks what {writer} has written to {source} since it was filled");
            Finding::new(FindingKind::DataLeftOnNode, message).hint(format!(
                "if the volume has no files that the directory lacks, run `mill volume delete {volume}` and `mill up --move-data`"
            ))
        };
        self.copies.iter().filter(exists).map(finding).collect()
    }

    pub fn running_writer<'a>(&self, allocs: &'a [Alloc]) -> Option<&'a WorkloadName> {
        let running =
            allocs.iter().filter(|it| !matches!(it.phase, Phase::Completed | Phase::Failed | Phase::Stopped));
        running.map(|alloc| &alloc.workload.name).find(|name| self.writers.contains(*name))
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        let copies = self.copies.iter().map(|DirectoryCopy { node, source, volume, .. }| {
            format!("copy {source} on {node} to the volume {}", volume.name)
        });
        copies.chain([format!("stop {} for the last changes", list(&self.users))]).collect()
    }
}

/// Returns true if the container mounts a directory, or a path in it.
fn mounts(container: &ContainerSpec, directory: &str) -> bool {
    container.options.mounts.iter().any(|mount| Path::new(&mount.source).starts_with(directory))
}
