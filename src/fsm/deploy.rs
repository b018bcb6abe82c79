//! Deploys: attempts to bring a project to a new config. All of one is state, so that it outlives its
//! leader (docs/reference/guarantees.md P6); `src/control` moves it on.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use mill_model::ingress::covers;
use mill_model::names::VolumeName;
use mill_model::spec::Route;
use mill_model::{
    AllocId, Commit, DeployId, Failure, NodeName, ProjectName, ProjectSpec, RunAction, SecretId, ServiceSpec,
    Timestamp, WorkloadName,
};
use serde::{Deserialize, Serialize};

use crate::alloc::Version;
use crate::project::Service;
use crate::trial::{CanaryPhase, Regression};

/// Command that requested a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DeployKind {
    Deploy,
    /// A deploy that also stops, starts or restarts services and tasks, as `mill compose up` and `create` do.
    Up {
        actions: BTreeMap<WorkloadName, RunAction>,
    },
    Rollback {
        /// The deploy whose target comes back.
        to: DeployId,
    },
    Scale {
        service: WorkloadName,
    },
    Restart {
        /// The service to restart. It gets a new version though its spec is the same.
        service: WorkloadName,
    },
    Undeploy,
    /// `mill down SERVICE`: removes some services, and leaves the others as they are.
    Remove,
    /// `mill secret set --roll`: its users in the project get its newest version.
    Roll {
        secret: SecretId,
    },
    /// Stops, starts or restarts services.
    RunState {
        action: RunAction,
        services: BTreeSet<WorkloadName>,
    },
}

impl DeployKind {
    /// Returns true if the target comes from a file.
    pub const fn has_new_config(&self) -> bool {
        matches!(self, Self::Deploy | Self::Up { .. })
    }

    /// Returns true if the target was made from the project's config at that time. Queued behind another deploy, such
    /// a deploy would undo the other's changes.
    pub const fn is_relative(&self) -> bool {
        matches!(self, Self::Scale { .. } | Self::Restart { .. } | Self::Roll { .. } | Self::RunState { .. })
    }

    /// Returns true if the deploy starts this service, should it be stopped.
    pub fn starts(&self, name: &WorkloadName, kept: &BTreeSet<WorkloadName>) -> bool {
        match (self.run_action(name), self) {
            (Some(action), _) => action != RunAction::Stop,
            (None, Self::Scale { service }) => service == name,
            (None, kind) => !kind.is_relative() && !kept.contains(name),
        }
    }

    /// Returns the action that the deploy takes on this service, if it names it.
    pub fn run_action(&self, name: &WorkloadName) -> Option<RunAction> {
        match self {
            Self::RunState { action, services } if services.contains(name) => Some(*action),
            Self::Restart { service } if service == name => Some(RunAction::Restart),
            Self::Up { actions } => actions.get(name).copied(),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Every step is done.
    Succeeded,
    /// A step failed and was rolled back, or was skipped for it.
    Failed,
    /// Rolled back at a user's request.
    Cancelled,
    /// Rolled back for another deploy that took its place.
    Replaced,
}

/// One attempt to bring a project to a new config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deploy {
    /// Its id, counted over the cluster: people call deploys `shop #14`.
    pub id: DeployId,
    pub project: ProjectName,
    pub kind: DeployKind,
    pub by: String,
    /// Time of the request.
    pub created_at: Timestamp,
    /// Time at which the deploy started; `None` while it waits.
    pub started_at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    /// Spec that the project should get.
    pub target: Arc<ProjectSpec>,
    /// The project's services before it began: where a cancelled deploy goes back to.
    pub before: OrdMap<WorkloadName, Service>,
    /// Steps of the deploy, one for each service and task. Empty while it waits.
    pub steps: OrdMap<WorkloadName, Step>,
    /// Set: it shall be rolled back and end so.
    pub cancelled: Option<Outcome>,
    pub outcome: Option<Outcome>,
    /// Time for which its new replicas are watched after the last step.
    pub watch: Option<Duration>,
    /// Time from the stop signal to SIGKILL for the replicas that it stops. `None`: that of their specs.
    pub grace: Option<Duration>,
    /// The commit of its config, if the client has named one.
    pub commit: Option<Box<Commit>>,
    /// Services and tasks that stay as they are. The deploy starts any other service that is stopped.
    pub kept: BTreeSet<WorkloadName>,
    /// Services that get new anonymous volumes. See [`crate::renewal`].
    pub renewed: BTreeSet<WorkloadName>,
    /// The ids of the backups that were made before it.
    pub backups: BTreeMap<VolumeName, String>,
    /// The volumes whose backups it has requested, or will at its start, and that have no outcome yet.
    pub awaited_backups: BTreeSet<VolumeName>,
}

/// Change that one deploy makes to one service or task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub name: WorkloadName,
    pub is_task: bool,
    pub change: Change,
    pub from: Option<Target>,
    pub to: Option<Target>,
    pub state: StepState,
    /// Reason for its failure, its rollback or for skipping it.
    pub reason: Option<StepReason>,
    /// Since when it is in this state.
    pub since: Timestamp,
    pub started_at: Option<Timestamp>,
    /// `None`: it has no canaries.
    pub canary: Option<CanaryPhase>,
    /// True if it is done when its replicas have started. Its service has Docker's lifecycle, and has had no healthy replica to
    /// protect since the deploy began.
    pub ignores_health: bool,
}

/// A version in a number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub version: Version,
    pub replicas: u32,
}

/// Kinds of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// It is new.
    Create,
    /// Its containers are replaced.
    Replace,
    /// Only the number of replicas changes.
    Scale,
    /// Only what running containers don't depend on changes.
    Settings,
    /// It left the config.
    Remove,
    /// A task that is run.
    Run,
    Nothing,
}

/// Progress of a step in a deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// For what it depends on.
    Waiting,
    /// Old replicas give way to new ones.
    Rolling,
    /// The other way round.
    RollingBack,
    Done,
    RolledBack,
    Skipped,
}

impl Step {
    /// Returns true if the step stops all replicas of a service, and starts none.
    pub fn is_stop(&self) -> bool {
        self.change == Change::Remove
            || self.change == Change::Scale && self.to.is_some_and(|to| to.replicas == 0)
    }
}

impl StepState {
    /// Returns true if the deploy has ended.
    pub const fn is_ended(self) -> bool {
        matches!(self, Self::Done | Self::RolledBack | Self::Skipped)
    }

    /// Returns true if a step may go from this state to `next`.
    pub const fn leads_to(self, next: Self) -> bool {
        match self {
            Self::Waiting => matches!(next, Self::Rolling | Self::Skipped | Self::Done),
            Self::Rolling => matches!(next, Self::Done | Self::RollingBack),
            Self::RollingBack => matches!(next, Self::RolledBack),
            Self::Done => matches!(next, Self::RollingBack),
            Self::RolledBack | Self::Skipped => false,
        }
    }
}

impl fmt::Display for StepState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Rolling => "rolling",
            Self::RollingBack => "rolling back",
            Self::Done => "done",
            Self::RolledBack => "rolled back",
            Self::Skipped => "skipped",
        })
    }
}

/// Reason for not completing a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StepReason {
    /// A new replica, or the task, failed too often or for good.
    AllocFailed { alloc: AllocId, failure: Failure },
    /// A node couldn't get the new version's image, or lacks the disk space to start it; nothing was stopped for it.
    FetchFailed { node: NodeName, failure: Failure },
    /// It took longer than its `update.deadline`.
    Deadline {
        #[serde(with = "mill_model::time::human")]
        deadline: Duration,
        /// The cause, if it wasn't the replicas' own health.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        obstacle: Option<Obstacle>,
    },
    /// Another service or task, on which this one depends, wasn't completed.
    Dependency { name: WorkloadName },
    /// It was to stop, but another service is still as before, and may need it.
    StillUsed { name: WorkloadName },
    /// Cancelled by a user.
    Cancelled,
    /// The new version answered worse than the old one.
    Regression(Regression),
    /// Another service or task of the deploy failed.
    TakenBackWith { name: WorkloadName },
    /// The step was rolled back for `cause`, but the previous version isn't healthy either. Without a `failure`, the
    /// deadline passed.
    RollbackFailed { cause: Box<Self>, failure: Option<Failure> },
}

/// Cause for which a step was still waiting at its deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Obstacle {
    /// No node could take its next replica, for these reasons.
    NoPlace { nodes: String },
    /// A node was still pulling its image.
    Pulling { node: NodeName },
}

impl StepReason {
    /// Returns true if the step itself failed, and didn't merely follow another step or a user's request.
    pub fn is_own_failure(&self) -> bool {
        match self {
            Self::AllocFailed { .. }
            | Self::FetchFailed { .. }
            | Self::Deadline { .. }
            | Self::Regression(_) => true,
            Self::Dependency { .. }
            | Self::StillUsed { .. }
            | Self::Cancelled
            | Self::TakenBackWith { .. } => false,
            Self::RollbackFailed { cause, .. } => cause.is_own_failure(),
        }
    }
}

impl fmt::Display for StepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllocFailed { alloc, failure } => write!(f, "{alloc} {failure}"),
            Self::FetchFailed { node, failure } => write!(f, "{node}: {failure}"),
            Self::Deadline { deadline, obstacle } => {
                write!(f, "not done after {}", humantime::format_duration(*deadline))?;
                match obstacle {
                    Some(Obstacle::NoPlace { nodes }) => write!(f, ": no node could take it ({nodes})"),
                    Some(Obstacle::Pulling { node }) => write!(f, ": {node} was still pulling its image"),
                    None => Ok(()),
                }
            }
            Self::Dependency { name } => write!(f, "it depends on `{name}`"),
            Self::StillUsed { name } => write!(f, "`{name}` still has its previous version, and may need it"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Regression(regression) => regression.fmt(f),
            Self::TakenBackWith { name } => write!(f, "`{name}` failed in the same deploy"),
            Self::RollbackFailed { cause, failure: Some(failure) } => {
                write!(f, "{cause}; the previous version fails too: {failure}")
            }
            Self::RollbackFailed { cause, failure: None } => {
                write!(f, "{cause}; the previous version isn't healthy again yet")
            }
        }
    }
}

impl Deploy {
    /// A deploy that waits for its turn.
    pub(crate) fn asked(id: DeployId, kind: DeployKind, target: Arc<ProjectSpec>, now: Timestamp) -> Self {
        Self {
            id,
            project: target.name.clone(),
            kind,
            by: String::new(),
            created_at: now,
            started_at: None,
            ended_at: None,
            target,
            before: OrdMap::new(),
            steps: OrdMap::new(),
            cancelled: None,
            outcome: None,
            watch: None,
            grace: None,
            commit: None,
            kept: BTreeSet::new(),
            renewed: BTreeSet::new(),
            backups: BTreeMap::new(),
            awaited_backups: BTreeSet::new(),
        }
    }

    /// Returns true if the service is stopped after the deploy.
    pub(crate) fn leaves_stopped(&self, name: &WorkloadName) -> bool {
        let was_stopped = self.before.get(name).is_some_and(|service| service.is_stopped);
        self.kind.run_action(name) == Some(RunAction::Stop)
            || was_stopped && !self.kind.starts(name, &self.kept)
    }

    /// Lists the services that a new one may succeed: those that the deploy removes, and those whose route or port it takes.
    pub fn predecessors<'a>(&'a self, new: &'a ServiceSpec) -> impl Iterator<Item = &'a ServiceSpec> {
        let shares_clients = |old: &ServiceSpec| {
            let has_route = |route: &Route| {
                old.routes.iter().any(|it| it.host == route.host && covers(&it.path, &route.path))
            };
            new.routes.iter().any(has_route)
                || new.listen.iter().any(|port| old.listen.iter().any(|it| it.at == port.at))
        };
        let running = self.before.values().filter(|old| old.target().replicas > 0).map(|old| &*old.spec);
        running.filter(move |old| self.target.service(&old.name).is_none() || shares_clients(old))
    }

    /// Returns true if the step only stores a task for later runs. That comes last, so that a schedule doesn't run the
    /// code of a release that failed.
    pub fn defers_task(&self, step: &Step) -> bool {
        let is_needed = |name| self.target.depends_on(name).contains(&step.name);
        step.is_task
            && step.change == Change::Settings
            && !self.before.is_empty()
            && !self.steps.keys().any(is_needed)
    }

    /// The first step that has failed.
    pub fn failed_step(&self) -> Option<&Step> {
        self.steps.values().find(|step| step.reason.as_ref().is_some_and(StepReason::is_own_failure))
    }

    /// Returns true if the deploy waits for its turn.
    pub fn is_waiting(&self) -> bool {
        self.started_at.is_none() && self.outcome.is_none()
    }

    /// Returns true if the deploy has started and hasn't ended.
    pub fn is_active(&self) -> bool {
        self.started_at.is_some() && self.outcome.is_none()
    }
}
