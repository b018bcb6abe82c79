//! `POST /v1/deploys` and all that answers a [`Deploy`]: rollback, scale, restart, undeploy, cancel, promote.

mod action;
mod request;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_model::{
    Advice, Commit, DeployId, ImageRef, ProjectName, RunAction, Timestamp, Workload, WorkloadName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::action::Action;
pub use self::request::{DeployRequest, MountGrant, Preconditions};
pub use self::rollback::RollbackRequest;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};
use crate::error::Code;
use crate::plan::{FieldChange, Warning};
use crate::projects::ProjectDeploy;

pub const DEPLOY: Endpoint<(), DeployRequest, Deploy> = Endpoint::post("/v1/deploys", "Deploy a config file")
    .refusals(&[Code::BadConfig, Code::NoImage, Code::NotYet, Code::Outdated, Code::DataAtRisk])
    .details(
        "A request that changes nothing starts no deploy. The response is already finished, and has the \
         number of the deploy that produced the current state.",
    );
pub const GET: Endpoint<DeployId, (), Deploy> = Endpoint::get("/v1/deploys/{id}", "Show a deploy");
pub const DIFF: Endpoint<DeployId, (), DeployDiff> =
    Endpoint::get("/v1/deploys/{id}/diff", "Show a deploy with its commit, and the changes to the config");
pub const CANCEL: Endpoint<DeployId, (), Deploy> =
    Endpoint::post("/v1/deploys/{id}/cancel", "Cancel a deploy and roll back to the previous config");
pub const PROMOTE: Endpoint<DeployId, PromoteRequest, Deploy> =
    Endpoint::post("/v1/deploys/{id}/promote", "Promote a deploy's canaries, or end its watch period");
pub const ROLLBACK: Endpoint<ProjectName, RollbackRequest, Deploy> =
    Endpoint::post("/v1/projects/{project}/rollback", "Roll back a project to an earlier config")
        .refusals(&[Code::Outdated, Code::DataAtRisk]);
pub const SCALE: Endpoint<Workload, ScaleRequest, Deploy> =
    Endpoint::post("/v1/projects/{project}/services/{service}/scale", "Scale a service");
pub const RESTART: Endpoint<Workload, (), Deploy> = Endpoint::post(
    "/v1/projects/{project}/services/{service}/restart",
    "Restart a service by replacing its replicas",
);
pub const RUN_STATE: Endpoint<ProjectName, RunStateRequest, Deploy> =
    Endpoint::post("/v1/projects/{project}/run-state", "Stop, start or restart services of a project")
        .refusals(&[Code::Outdated])
        .details(
            "Services stop before their dependencies, and start after them. A service with 0 replicas starts with the number \
             that it had before, or with 1. Requires Mill 0.3 on every node.",
        );
pub const RELOAD: Endpoint<Workload, DeployRequest, Deploy> = Endpoint::post(
    "/v1/projects/{project}/services/{service}/reload",
    "Restart a service with new contents of its mounted files",
)
.refusals(&[Code::BadConfig])
.details(
    "Only the service's uploaded files and the secrets that it mounts are taken from the request. They must have \
     the paths that they are deployed with.",
);
pub const UNDEPLOY: Endpoint<ProjectName, (), Deploy> =
    Endpoint::delete("/v1/projects/{project}", "Stop and remove a project");
pub const REMOVE: Endpoint<ProjectName, RemoveRequest, Deploy> =
    Endpoint::post("/v1/projects/{project}/remove", "Stop and remove services of a project")
        .refusals(&[Code::Outdated]);
pub const PULL: Endpoint<ProjectName, ServiceImages, ServiceImages> =
    Endpoint::post("/v1/projects/{project}/pull", "Resolve image tags for a project's next deploy")
        .refusals(&[Code::NoImage])
        .details("The project's state shows the result. No container changes, and no layer is downloaded.");

pub(crate) const ROUTES: &[Route] = &[
    DEPLOY.route,
    GET.route,
    DIFF.route,
    CANCEL.route,
    PROMOTE.route,
    ROLLBACK.route,
    SCALE.route,
    RESTART.route,
    RUN_STATE.route,
    RELOAD.route,
    UNDEPLOY.route,
    REMOVE.route,
    PULL.route,
];

impl Api {
    pub async fn deploy(&self, request: &DeployRequest) -> Result<Deploy, ClientError> {
        self.call(DEPLOY, &(), request).await
    }

    pub async fn deploy_status(&self, id: DeployId) -> Result<Deploy, ClientError> {
        self.call(GET, &id, &()).await
    }

    pub async fn cancel(&self, id: DeployId) -> Result<Deploy, ClientError> {
        self.call(CANCEL, &id, &()).await
    }

    pub async fn rollback(&self, project: &ProjectName, to: Option<DeployId>) -> Result<Deploy, ClientError> {
        self.call(ROLLBACK, project, &RollbackRequest { to, ..RollbackRequest::default() }).await
    }

    pub async fn scale(&self, service: &Workload, replicas: u32) -> Result<Deploy, ClientError> {
        self.call(SCALE, service, &ScaleRequest { replicas, grace: None }).await
    }

    pub async fn restart(&self, service: &Workload) -> Result<Deploy, ClientError> {
        self.call(RESTART, service, &()).await
    }

    pub async fn undeploy(&self, project: &ProjectName) -> Result<Deploy, ClientError> {
        self.call(UNDEPLOY, project, &()).await
    }
}

/// Body of `POST /v1/deploys/{id}/promote`
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PromoteRequest {
    /// Only the canaries of this service. By default all that serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<WorkloadName>,
}

/// Body of `POST /v1/projects/{p}/services/{s}/scale`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// Replicas wanted, at most [`mill_model::limits::REPLICAS_MAX`].
    pub replicas: u32,
    /// Time from the stop signal to SIGKILL for the replicas that are stopped: `30s`. By default that of their config.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "mill_model::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub grace: Option<Duration>,
}

/// Body of `POST /v1/projects/{p}/run-state`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunStateRequest {
    /// The change.
    pub action: RunAction,
    /// The services, at least one. A task can be started or restarted, which runs it again.
    pub services: BTreeSet<WorkloadName>,
    /// Time from the stop signal to SIGKILL for the replicas that are stopped: `30s`. By default that of their config.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "mill_model::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub grace: Option<Duration>,
}

/// Body of `POST /v1/projects/{p}/remove`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRequest {
    /// Services and tasks to remove, with their sidecars. Empty: the whole project.
    pub services: BTreeSet<WorkloadName>,
    /// Time from the stop signal to SIGKILL for the replicas that are stopped: `30s`. By default that of their config.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "mill_model::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub grace: Option<Duration>,
}

/// Body of `POST /v1/projects/{p}/pull`, and its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceImages {
    /// Images by their services. In the answer they are pinned.
    pub images: BTreeMap<WorkloadName, ImageRef>,
}

/// One attempt to bring a project to a new config.
///
/// A request that finds everything as it asks for begins no deploy: its answer is over already
/// ([`DeployState::is_over`]), has the id of the deploy that brought the project there, and all its services are
/// [`ServiceOutcome::Unchanged`]. There is nothing to follow then: the progress of that id is the earlier deploy's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deploy {
    /// Its number, counted over the cluster: `#14`.
    pub id: DeployId,
    /// Project of the deploy.
    pub project: ProjectName,
    /// Requested action of the deploy.
    pub action: Action,
    /// Current or final state.
    pub state: DeployState,
    /// Time of the request.
    pub started_at: Timestamp,
    /// Time at which the deploy ended.
    #[serde(default)]
    pub ended_at: Option<Timestamp>,
    /// The deploy of the same project that it waits for.
    #[serde(default)]
    pub behind: Option<DeployId>,
    /// Its services and tasks, in the order in which they are dealt with.
    pub services: Vec<DeployService>,
    /// Name of the token that asked.
    #[serde(default)]
    pub by: Option<String>,
    /// Warnings found when the deploy was requested; only in the answer to that request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The services whose new version is on trial now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Trial>,
}

/// A deploy with the changes that it makes to the config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployDiff {
    /// The deploy, as the history lists it.
    pub deploy: ProjectDeploy,
    /// The commit of the last successful deploy before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_commit: Option<Commit>,
    /// The services and tasks that differ from the config before it.
    pub changes: Vec<ServiceDiff>,
}

/// The difference between two configs of a service or task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceDiff {
    /// Name of the service or task.
    pub name: WorkloadName,
    /// Kind of the difference.
    pub kind: DiffKind,
    /// The fields that differ. Of one that is added or removed, only the image.
    pub fields: Vec<FieldChange>,
}

/// The way in which a service or task differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiffKind {
    /// Only the new config has it.
    Added,
    /// Both configs have it.
    Changed,
    /// Only the old config has it.
    Removed,
}

/// A service whose canaries serve, or whose new replicas are watched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Trial {
    /// Name of the service.
    pub service: WorkloadName,
    /// True for canaries, false for a watch.
    pub is_canary: bool,
    /// Beginning of the trial.
    pub since: Timestamp,
    /// Time at which it ends by itself. Absent: it waits for a promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

/// A service or task within a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployService {
    /// Name of the service or task.
    pub name: WorkloadName,
    /// Progress of the service or task.
    pub outcome: ServiceOutcome,
}

/// State of a deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeployState {
    /// Another deploy of the project is at work.
    Queued,
    /// The deploy is running.
    Running,
    /// Failed or cancelled, and going back.
    RollingBack,
    /// Everything is as asked for.
    Succeeded,
    /// Some service isn't; those that aren't were rolled back.
    Failed,
    /// A person called it off.
    Cancelled,
    /// A later deploy took its place.
    Replaced,
}

mill_model::every!(DeployState: Queued, Running, RollingBack, Succeeded, Failed, Cancelled, Replaced);

impl DeployState {
    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::Queued => Advice::mend(
                "another deploy of the project is in progress",
                "wait for it, or cancel it with `mill deploy --cancel ID`",
            ),
            Self::Running => {
                Advice::mend("the deploy is in progress", "follow it with `mill deploy --attach ID`")
            }
            Self::RollingBack => Advice::mend(
                "the deploy failed or was cancelled, and its changes are being rolled back",
                "follow it with `mill deploy --attach ID`; the new replicas stay until the previous version runs again",
            ),
            Self::Succeeded => Advice::fine("the project matches the deployed config"),
            Self::Failed => Advice::mend(
                "a service or task failed. It was rolled back, and so were the stateless services of the deploy",
                "`mill inspect '#ID'` shows what failed and why; fix it, and deploy again",
            ),
            Self::Cancelled => Advice::fine("the deploy was cancelled, and its changes were rolled back"),
            Self::Replaced => Advice::fine("a later deploy superseded this one"),
        }
    }

    /// Returns true if the deploy has ended.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled | Self::Replaced)
    }

    /// As people read it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::RollingBack => "rolling back",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Replaced => "replaced",
        }
    }
}

/// Progress of a deploy with one service or task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ServiceOutcome {
    /// The change hasn't begun.
    Pending,
    /// The service or task is being changed.
    Running,
    /// It is what the config says already.
    Unchanged,
    /// It is what the config says now.
    Done,
    /// It left the config and is stopped.
    Removed,
    /// It has its old version again. The reason says so if that version isn't healthy either.
    RolledBack {
        /// Reason for the failure.
        reason: String,
    },
    /// Never begun, since something it needs failed.
    Skipped {
        /// Reason for skipping it.
        because: String,
    },
}
