//! Makes one log entry of a request that changes a project, and writes it or tries it on a copy of the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_actors::raft::ProposeError;
use mill_api::deploys::{Deploy, Preconditions};
use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::level::{COMMITS, DEPLOY_BACKUPS, HOST_OWNERS, PROJECT_CHANGES};
use mill_fsm::{Cluster, Command, DeployKind, NewDeploy, Outcome, ProjectChange};
use mill_model::compose::ProjectOrigin;
use mill_model::limits::DURATION_MAX;
use mill_model::names::VolumeName;
use mill_model::{Commit, ProjectName, ProjectSpec, Role, VolumeId, WorkloadName};
use mill_views::deploys as views;
use mill_views::plan::Notes;

use super::sent_secrets::NewSecrets;
use super::{anonymous_volumes, clean_task, origin, partial_recovery, preview_hosts, privileges};
use crate::caller::Caller;
use crate::lookup;
use crate::refusal::{not_proposed, rejected_write};
use crate::resources::{adoption, data_origins, replaced_budget, routes};
use crate::server::Server;

/// A deploy to be begun.
pub(crate) struct DeployIntent {
    pub(super) kind: DeployKind,
    pub(super) target: Arc<ProjectSpec>,
    pub(super) replace: bool,
    pub(super) watch: Option<Duration>,
    pub(super) grace: Option<Duration>,
    pub(super) commit: Option<Commit>,
    pub(super) preconditions: Preconditions,
    pub(super) kept: BTreeSet<WorkloadName>,
    pub(super) renewed: BTreeSet<WorkloadName>,
    pub(super) backed_up: BTreeSet<VolumeName>,
    pub(super) secrets: NewSecrets,
    pub(super) origin: Option<ProjectOrigin>,
    /// The paths of nodes that the target may replace without a loss of data.
    pub(super) replaceable_paths: BTreeSet<String>,
    /// The warnings about data that the target's images would leave behind.
    pub(super) moved_data: Notes,
    /// True for the deploy by which `mill adopt` starts a project without its ports.
    pub(super) is_adoption: bool,
}

impl DeployIntent {
    /// A deploy that waits for its turn, and isn't watched.
    pub(crate) fn new(kind: DeployKind, target: Arc<ProjectSpec>) -> Self {
        Self {
            kind,
            target,
            replace: false,
            watch: None,
            grace: None,
            commit: None,
            preconditions: Preconditions::default(),
            kept: BTreeSet::new(),
            renewed: BTreeSet::new(),
            backed_up: BTreeSet::new(),
            secrets: NewSecrets::default(),
            origin: None,
            replaceable_paths: BTreeSet::new(),
            moved_data: Notes::new(),
            is_adoption: false,
        }
    }

    /// Checks the caller's permissions and the preconditions. Returns the change without its secrets.
    fn change(&self, server: &Server, caller: &Caller, cluster: &Cluster) -> Result<ProjectChange, ApiError> {
        let target = &self.target;
        let project = &target.name;
        caller.may_deploy(project)?;
        if self.grace.is_some_and(|time| time > DURATION_MAX) {
            let reason = format!("the maximum is {}", humantime::format_duration(DURATION_MAX));
            return Err(ApiError::new(Code::BadRequest, "the grace period is too long").because(reason));
        }
        cluster
            .check_revision(project, self.preconditions.revision)
            .map_err(|changed| rejected_write(&changed))?;
        privileges::check(cluster, &caller.role, target)?;
        clean_task::check(cluster, self)?;
        if !matches!(self.kind, DeployKind::Undeploy | DeployKind::Remove) {
            data_origins::check_access(cluster, caller, project)?;
        }
        anonymous_volumes::check_nodes(cluster, target)?;
        preview_hosts::check(cluster, caller, target, self.origin.as_ref())?;
        routes::check(cluster, caller, target, &*server.backend.drivers().seal)?;
        cluster
            .check_published_ports(target, &self.kind, &self.kept)
            .map_err(|taken| not_proposed(ProposeError::Rejected(taken)))?;
        let mut scope = cluster.projects_in_scope(&caller.role);
        // An empty list would be written to the log as no scope at all.
        scope.iter_mut().for_each(|projects| _ = projects.insert(project.clone()));
        cluster.check_hosts(target, scope.as_ref()).map_err(|taken| rejected_write(&taken))?;

        let mut base_revision = self.preconditions.revision;
        if self.preconditions.keeps_data {
            refuse_risks(project, mill_views::data_risks::of(cluster, target, &self.replaceable_paths))?;
            refuse_risks(project, self.moved_data.clone())?;
            base_revision = Some(cluster.revision(project));
        }
        let target = super::availability::check(server, caller, cluster, self)?;
        let commit = self.commit.clone().map(Commit::shortened);
        let commit = commit.or_else(|| inherited_commit(cluster, project, &self.kind));
        let deploy = NewDeploy {
            project: project.clone(),
            kind: self.kind.clone(),
            target,
            replace: self.replace,
            by: caller.name.clone(),
            // Nodes of earlier versions don't know it. Until all are upgraded only this node checks whose the hosts are.
            deployer_projects: scope.filter(|_| cluster.level >= HOST_OWNERS),
            watch: self.watch,
            grace: self.grace,
            commit: commit.filter(|_| cluster.level >= COMMITS).map(Box::new),
            renewed: self.renewed.clone(),
            backups: self.backups(cluster),
            awaited_backups: self.awaited_backups(server, cluster),
        };
        Ok(ProjectChange {
            deploy,
            base_revision,
            kept: self.kept.clone(),
            secrets: vec![],
            origin: self.origin.clone(),
        })
    }

    /// Runs the checks that ask nodes: whether the project belongs to Docker, and how much deleted data the token keeps.
    pub(super) async fn check_with_nodes(&self, server: &Server, caller: &Caller) -> Result<(), ApiError> {
        let is_removal = matches!(self.kind, DeployKind::Undeploy | DeployKind::Remove);
        if is_removal || self.is_adoption && caller.role == Role::Admin {
            return Ok(());
        }
        caller.may_deploy(&self.target.name)?;
        adoption::check_owner(server, &self.target.name).await?;
        replaced_budget::check_new_volumes(server, caller, &self.target, &self.renewed).await
    }

    fn backups(&self, cluster: &Cluster) -> BTreeMap<VolumeName, String> {
        let latest = |name: &VolumeName| {
            let volume = cluster.volumes.get(&VolumeId::new(&self.target.name, name))?;
            Some((name.clone(), volume.backups.last.as_ref()?.id.clone()))
        };
        self.backed_up.iter().filter(|_| cluster.level >= DEPLOY_BACKUPS).filter_map(latest).collect()
    }

    fn awaited_backups(&self, server: &Server, cluster: &Cluster) -> BTreeSet<VolumeName> {
        if !self.kind.has_new_config() {
            return BTreeSet::new();
        }
        mill_control::backups::left_to_cluster(cluster, &self.target, &self.backed_up, server.now())
    }

    fn command(&self, server: &Server, change: &ProjectChange) -> Result<Command, ApiError> {
        let secrets = self.secrets.seal(&*server.backend.drivers().seal)?;
        Ok(Command::ApplyProject(Box::new(ProjectChange { secrets, ..change.clone() })))
    }

    fn dry_run(
        &self,
        server: &Server,
        caller: &Caller,
        cluster: &Cluster,
        change: &ProjectChange,
    ) -> Result<(), ApiError> {
        let needs = change.deploy.level();
        if needs > cluster.level {
            return Err(not_proposed(ProposeError::Level { needs, level: cluster.level }));
        }
        cluster
            .dry_run(&caller.author(), self.command(server, change)?)
            .map_err(|rejected| rejected_write(&rejected))?;
        Ok(())
    }
}

/// Refuses what [`begin`] would refuse now, and changes nothing.
pub(super) fn check(server: &Server, caller: &Caller, wanted: &DeployIntent) -> Result<(), ApiError> {
    let cluster = server.cluster();
    let change = wanted.change(server, caller, &cluster)?;
    if current(&cluster, &change).is_some() {
        return Ok(());
    }
    wanted.dry_run(server, caller, &cluster, &change)
}

/// Begins a deploy, unless there would be nothing to do.
pub(crate) async fn begin(server: &Server, caller: Caller, wanted: DeployIntent) -> Result<Deploy, ApiError> {
    wanted.check_with_nodes(server, &caller).await?;
    if wanted.preconditions.keeps_data {
        caller.may_deploy(&wanted.target.name)?;
        refuse_risks(
            &wanted.target.name,
            partial_recovery::left_behind(server, &caller, &wanted.target).await,
        )?;
    }
    let before = server.cluster();
    let mut change = wanted.change(server, &caller, &before)?;
    let project = &wanted.target.name;
    if let Some(current) = current(&before, &change) {
        // No container gets these secrets yet.
        wanted.secrets.store(server, &caller, Arc::make_mut(&mut change.deploy.target), &change.kept).await?;
        origin::record(server, &caller, project, change.origin).await;
        return Ok(views::unchanged(views::deploy(&before, current), &wanted.kind, &wanted.target));
    }

    let warnings = super::availability::warnings(server, &caller, &before, &change);
    let (cluster, id) = if before.level >= PROJECT_CHANGES {
        server.begin(&wanted.secrets.named_in(&caller), || wanted.command(server, &change)).await?
    } else {
        // Nodes of earlier versions need an entry for each part.
        wanted.dry_run(server, &caller, &before, &change)?;
        wanted.secrets.store(server, &caller, Arc::make_mut(&mut change.deploy.target), &change.kept).await?;
        let begun = server.begin(&caller, || Ok(Command::BeginDeploy(change.deploy.clone()))).await?;
        origin::record(server, &caller, project, change.origin).await;
        begun
    };
    Ok(Deploy { warnings, ..views::deploy(&cluster, lookup::deploy(&cluster, id)?) })
}

/// Puts the name of its service or task into each warning.
pub(super) fn about_services(notes: Notes) -> impl Iterator<Item = Warning> {
    notes
        .into_iter()
        .flat_map(|(name, warnings)| warnings.into_iter().map(move |warning| warning.about(&name)))
}

fn refuse_risks(project: &ProjectName, notes: Notes) -> Result<(), ApiError> {
    let risks = about_services(notes).filter(|warning| warning.code == WarningCode::DataDetached);
    let risks: Vec<String> = risks.map(|risk| risk.message).collect();
    if risks.is_empty() {
        return Ok(());
    }
    Err(ApiError::new(Code::DataAtRisk, format!("{project} would run without its present data"))
        .because(risks.join("; "))
        .hint("nothing was changed. Keep the mount and the image as they are, or run the command with `--yes`, which leaves the old data unused"))
}

/// Returns the commit of the earlier config that a deploy uses, if it brings none of its own.
fn inherited_commit(cluster: &Cluster, project: &ProjectName, kind: &DeployKind) -> Option<Commit> {
    let source = match kind {
        DeployKind::Rollback { to } => *to,
        DeployKind::Deploy | DeployKind::Up { .. } | DeployKind::Undeploy | DeployKind::Remove => {
            return None;
        }
        DeployKind::Scale { .. }
        | DeployKind::Restart { .. }
        | DeployKind::Roll { .. }
        | DeployKind::RunState { .. } => {
            mill_views::projects::current(cluster.projects.get(project)?)?.deploy
        }
    };
    cluster.deploys.get(&source)?.commit.as_deref().cloned()
}

/// The deploy that brought the project to where `target` wants it already. A restart always has something to do.
fn current<'a>(cluster: &'a Cluster, change: &ProjectChange) -> Option<&'a Arc<mill_fsm::Deploy>> {
    let NewDeploy { target, kind, .. } = &change.deploy;
    if !mill_views::plan::is_unchanged(cluster, target, kind, &change.kept) {
        return None;
    }
    let project = cluster.projects.get(&target.name)?;
    // A failed deploy or a removal may have left a config that is no release yet. A later rollback would skip it.
    let release =
        project.history.iter().rfind(|past| past.outcome == Outcome::Succeeded && past.is_release());
    if kind.has_new_config() && release.is_some_and(|past| !project.is(&past.target)) {
        return None;
    }
    let newest = mill_views::projects::current(project).or(project.history.back())?;
    cluster.deploys.get(&newest.deploy)
}
