//! `POST /v1/deploys` and all that answers a [`Deploy`]: rollback, scale, restart, undeploy, cancel, promote.

mod action;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_model::compose::ProjectOrigin;
use mill_model::names::VolumeName;
use mill_model::spec::FileEntry;
use mill_model::{
    Advice, Commit, DeployId, ImageRef, ProjectName, RunAction, SecretName, Timestamp, Workload, WorkloadName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::action::Action;
pub use self::rollback::RollbackRequest;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};
use crate::error::Code;
use crate::plan::{FieldChange, Warning};
use crate::projects::ProjectDeploy;
use crate::secrets::Value;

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

/// A config to plan or deploy: the file itself, so that the server's complaints point into it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployRequest {
    /// Text of the config file, at most [`mill_model::limits::CONFIG_BYTES_MAX`].
    pub source: String,
    /// Name of the file, for error messages.
    pub file: String,
    /// The project's name if the file gives none: that of the directory that holds it.
    pub default_project: ProjectName,
    /// Images in place of the file's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<WorkloadName, ImageRef>,
    /// Contents of the files and directories that the config names, by its `from`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, Vec<FileEntry>>,
    /// Pushed images in place of contents that are too large for `files`. Each has one layer, with the content at `/content`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub file_images: BTreeMap<String, ImageRef>,
    /// Values of secrets of the project. A deploy sets those that differ, once it has found the config right; a plan sets none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, Value>,
    /// Services and tasks that the file doesn't have and that stay as they are, if the project has them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub keep: BTreeSet<WorkloadName>,
    /// Bind mounts that the nodes' `allow-mounts` needn't cover. Only for admins. Later deploys keep them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<MountGrant>,
    /// The Compose project that the config was converted from. A deploy records it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ProjectOrigin>,
    /// Take the place of a running deploy of the project instead of waiting for it. A plan ignores it.
    #[serde(default)]
    pub replace: bool,
    /// Watch the new replicas for so long after the last step, and take the deploy back if they fail: `2m`. A plan ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "mill_model::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub watch: Option<Duration>,
    /// Services and tasks that get new containers even if they haven't changed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub recreate: BTreeSet<WorkloadName>,
    /// Time from the stop signal to SIGKILL for the replicas that are stopped: `30s`. By default that of their config.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "mill_model::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub grace: Option<Duration>,
    /// The commit that the files come from. A deploy records it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// Conditions without which the request is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
    /// Deploy the services without their routes and published ports. A later deploy adds those without replacing containers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unpublished: bool,
    /// Services and tasks to stop, start or restart in the same deploy. `start` runs a task again, and `stop` stores it without a run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub actions: BTreeMap<WorkloadName, RunAction>,
    /// Services and tasks that are deployed keep their config. Only their numbers of replicas follow the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_recreate: bool,
    /// Services that get new containers with new anonymous volumes. The old volumes are deleted if the deploy succeeds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub renew_volumes: BTreeSet<WorkloadName>,
    /// Volumes that were backed up for this deploy. The history names their latest backups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub backed_up: BTreeSet<VolumeName>,
    /// Directories of nodes that the client copies into the volumes that replace them. Their data doesn't count as detached.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub copied_directories: BTreeSet<String>,
    /// Deploy only the services and tasks of `actions`. All others stay as they are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_actions: bool,
    /// Those of `images` whose digests a user has chosen, so that `auto-update` leaves them. Without an `origin`, that is all with a digest.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pinned: BTreeSet<WorkloadName>,
    /// Keep the present image where a tag points to one that `auto-update` has refused or rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_refused_images: bool,
}

/// Conditions for a deploy or a rollback. Nodes before Mill 0.3 refuse them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Preconditions {
    /// The `revision` that the project's state must have. Otherwise the error is `outdated`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<DeployId>,
    /// True if each path that has data must keep it. Otherwise the error is `data_at_risk`.
    #[serde(default)]
    pub keeps_data: bool,
}

/// Permission for one service or task to mount a path of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MountGrant {
    /// Name of the service or task.
    pub service: WorkloadName,
    /// The path as the config has it.
    pub source: String,
    /// The path with its symbolic links resolved.
    pub resolved: String,
    /// True if the grant is only for the node that receives the request.
    #[serde(default)]
    pub local: bool,
}

impl DeployRequest {
    /// A request with nothing but the file.
    pub fn new(source: impl Into<String>, file: impl Into<String>, default_project: ProjectName) -> Self {
        Self {
            source: source.into(),
            file: file.into(),
            default_project,
            images: BTreeMap::new(),
            files: BTreeMap::new(),
            file_images: BTreeMap::new(),
            secrets: BTreeMap::new(),
            keep: BTreeSet::new(),
            grants: vec![],
            origin: None,
            replace: false,
            watch: None,
            recreate: BTreeSet::new(),
            grace: None,
            commit: None,
            preconditions: None,
            unpublished: false,
            actions: BTreeMap::new(),
            no_recreate: false,
            renew_volumes: BTreeSet::new(),
            backed_up: BTreeSet::new(),
            copied_directories: BTreeSet::new(),
            only_actions: false,
            pinned: BTreeSet::new(),
            skips_refused_images: false,
        }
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
