//! Moves a node's directory into the volume that takes its place in a project's files.
//!
//! # Why
//! A failed deploy rolls back only some services, which would leave them on different copies. So the users of the directory get
//! their new config in a deploy of its own, while they are stopped. It starts nothing, so it has no reason to fail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures::future::try_join_all;
use mill_api::Api;
use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::deploys::DeployRequest;
use mill_api::volumes::Volume;
use mill_model::spec::paths_overlap;
use mill_model::text::space;
use mill_model::{ContainerSpec, Phase, ProjectName, ProjectSpec, RunAction, VolumeId, WorkloadName};

use super::choices::list;
use super::finding::{Finding, FindingKind};
use super::follow;
use super::run_state::{self, RunOptions};
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::Deployment;
use crate::storage::volumes::directory_import::{DirectoryCopy, DirectoryImport};
use crate::ui::Ui;

/// The second pass copies what was written during the first, so that the last one is short.
const LIVE_PASSES: usize = 2;

/// The written directories in whose place a deploy mounts volumes.
#[derive(Clone, Default)]
pub(crate) struct DataMoves {
    copies: Vec<DirectoryCopy>,
    /// The deployed services and tasks that may write to those directories.
    writers: BTreeSet<WorkloadName>,
    /// The services and cron jobs that read or write there.
    users: BTreeSet<WorkloadName>,
}

impl DataMoves {
    pub(super) fn find(deployed: &ProjectSpec, target: &ProjectSpec, volumes: &[Volume]) -> Self {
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

    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    pub(super) fn sources(&self) -> BTreeSet<String> {
        self.copies.iter().map(|copy| copy.source.clone()).collect()
    }

    pub(super) fn volumes(&self) -> impl Iterator<Item = &VolumeId> {
        self.copies.iter().map(|copy| &copy.volume)
    }

    fn overlaps(&self, path: &str) -> bool {
        self.copies.iter().any(|copy| paths_overlap(&copy.source, path))
    }

    /// Lists the reasons why the directories can't be moved.
    pub(super) fn obstacles(&self, deployment: &Deployment, volumes: &[Volume]) -> Vec<Finding> {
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
    pub(super) fn outdated_copies(&self, volumes: &[Volume], allocs: &[Alloc]) -> Vec<Finding> {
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

    fn running_writer<'a>(&self, allocs: &'a [Alloc]) -> Option<&'a WorkloadName> {
        let running =
            allocs.iter().filter(|it| !matches!(it.phase, Phase::Completed | Phase::Failed | Phase::Stopped));
        running.map(|alloc| &alloc.workload.name).find(|name| self.writers.contains(*name))
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let copies = self.copies.iter().map(|DirectoryCopy { node, source, volume, .. }| {
            format!("copy {source} on {node} to the volume {}", volume.name)
        });
        copies.chain([format!("stop {} for the last changes", list(&self.users))]).collect()
    }

    /// Fills the volumes, and leaves their users stopped for the deploy. The directories stay as they are.
    pub(super) async fn run(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        project: &ProjectName,
    ) -> Result<(), CliError> {
        let mut imports = vec![];
        for copy in &self.copies {
            ui.say(&format!("copying {} to the volume {} on {}", copy.source, copy.volume, copy.node))?;
            imports.push(DirectoryImport::begin(api, copy.clone()).await?);
        }
        let mut bytes = 0;
        for _ in 0..LIVE_PASSES {
            bytes = try_join_all(imports.iter_mut().map(DirectoryImport::pass)).await?.into_iter().sum();
        }

        let mut services = api.services().await?;
        services.retain(|it| {
            it.workload.project == *project && it.wanted > 0 && self.users.contains(&it.workload.name)
        });
        let names: Vec<&str> = services.iter().map(|it| it.workload.name.as_str()).collect();
        ui.say(&format!("copied {}", space(bytes)))?;
        if !names.is_empty() {
            ui.say(&format!("if this is interrupted, `mill start {}` ends the outage", names.join(" ")))?;
        }
        let options = RunOptions { services, ..RunOptions::default() };
        run_state::stop(ui, api, &options).await?;

        let result = self.finish(api, project, imports).await;
        if result.is_err() {
            run_state::start(ui, api, &options).await?;
        }
        result
    }

    /// Gives the stopped users their new config. The request then builds on that.
    pub(super) async fn switch(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        let mut actions = BTreeMap::new();
        actions.extend(self.users.iter().map(|name| (name.clone(), RunAction::Stop)));
        let request = DeployRequest {
            actions,
            only_actions: true,
            watch: None,
            recreate: BTreeSet::new(),
            renew_volumes: BTreeSet::new(),
            ..deployment.request.clone()
        };
        let mut deploy = api.deploy(&request).await.map_err(|error| deployment.refused(error))?;
        // The next deploy repeats them.
        deploy.warnings.clear();
        follow::begun(ui, api, &deploy, false).await?;
        if let Some(preconditions) = &mut deployment.request.preconditions {
            preconditions.revision = Some(deploy.id);
        }
        Ok(())
    }

    async fn finish(
        &self,
        api: &Api,
        project: &ProjectName,
        imports: Vec<DirectoryImport>,
    ) -> Result<(), CliError> {
        let query = AllocQuery { project: Some(project.clone()), ..AllocQuery::default() };
        if let Some(writer) = self.running_writer(&api.clone().consistent().allocs(&query).await?) {
            return Err(CliError::new(
                Exit::Failed,
                format!("{writer} is running, and may write to a directory that is copied"),
            )
            .hint("nothing was moved: try again when it has ended"));
        }
        try_join_all(imports.into_iter().map(|import| import.finish(api))).await.map(drop)
    }
}

/// Returns true if the container mounts a directory, or a path in it.
fn mounts(container: &ContainerSpec, directory: &str) -> bool {
    container.options.mounts.iter().any(|mount| Path::new(&mount.source).starts_with(directory))
}
