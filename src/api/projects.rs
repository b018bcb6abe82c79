//! `GET /v1/projects`, `GET /v1/projects/{p}/history`

use std::collections::BTreeMap;

use mill_model::compose::{DeployedProject, Preview};
use mill_model::maintenance::Maintenance;
use mill_model::names::VolumeName;
use mill_model::{Commit, DeployId, ImageRef, ProjectName, SecretId, Timestamp, VolumeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError};
use crate::deploys::{Action, DeployState, Trial};
use crate::endpoint::{EmptyAnswer, Endpoint, Route};
use crate::error::Code;

pub const LIST: Endpoint<(), (), Vec<Project>> = Endpoint::get("/v1/projects", "List the projects");
pub const HISTORY: Endpoint<ProjectName, (), Vec<HistoryEntry>> =
    Endpoint::get("/v1/projects/{project}/history", "List a project's deploys, newest first");

pub const LATEST: Endpoint<(), (), Vec<ProjectDeploy>> =
    Endpoint::get("/v1/history", "List the latest deploys of all projects, newest first");

pub const STATE: Endpoint<ProjectName, (), DeployedProject> = Endpoint::get(
    "/v1/projects/{project}/state",
    "Show a project's origin, and the names of its volumes, mounts and secrets",
);

pub const PURGE: Endpoint<ProjectName, (), Purge> = Endpoint::post(
    "/v1/projects/{project}/purge",
    "Delete the volumes, secrets, images and certificates of a project that is stopped",
)
.refusals(&[Code::NotYet])
.details("Backups, certificates that were added by hand, and images that another project runs are kept. So are the secrets of a project that has backups, unless it is a preview.");

pub const BEGIN_MAINTENANCE: Endpoint<ProjectName, Maintenance, EmptyAnswer> =
    Endpoint::put("/v1/projects/{project}/maintenance", "Serve a maintenance page on a project's routes")
        .refusals(&[Code::NotYet])
        .details("Its containers keep running, and its published ports stay open.");
pub const END_MAINTENANCE: Endpoint<ProjectName, (), EmptyAnswer> =
    Endpoint::delete("/v1/projects/{project}/maintenance", "Stop serving a project's maintenance page")
        .refusals(&[Code::NotYet]);

pub(crate) const ROUTES: &[Route] = &[
    LIST.route,
    HISTORY.route,
    LATEST.route,
    STATE.route,
    PURGE.route,
    BEGIN_MAINTENANCE.route,
    END_MAINTENANCE.route,
];

impl Api {
    /// `None` if the node's version doesn't have this route.
    pub async fn project_state(&self, project: &ProjectName) -> Result<Option<DeployedProject>, ClientError> {
        match self.call(STATE, project, &()).await {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => Ok(None),
            answer => answer.map(Some),
        }
    }

    pub async fn projects(&self) -> Result<Vec<Project>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn history(&self, project: &ProjectName) -> Result<Vec<HistoryEntry>, ClientError> {
        self.call(HISTORY, project, &()).await
    }
}

/// Project: everything that one config file describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Project {
    /// Name of the project.
    pub name: ProjectName,
    /// Number of its services.
    pub services: u32,
    /// Number of its tasks.
    pub tasks: u32,
    /// The deploy whose config it has now.
    #[serde(default)]
    pub current: Option<DeployId>,
    /// Time at which the current deploy ended.
    #[serde(default)]
    pub deployed_at: Option<Timestamp>,
    /// The deploy at work on it.
    #[serde(default)]
    pub deploying: Option<DeployId>,
    /// Present if it is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// Its routes and published ports, as URLs where they speak HTTP. A port has the address of one node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The commit of its current deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// True if its routes serve a maintenance page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_maintenance: bool,
}

/// The things that a purge has deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Purge {
    /// Volumes, whose nodes remove the data.
    pub volumes: Vec<VolumeId>,
    /// The volumes whose data is kept for a day. Reverting one also brings the secrets back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoverable: Vec<VolumeId>,
    /// Secrets, with all their versions.
    pub secrets: Vec<SecretId>,
    /// Secrets that stay, because the store has backups of the project's volumes, or can't be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_secrets: Vec<SecretId>,
    /// Number of versions of pushed images.
    pub images: usize,
    /// Host names whose certificates were deleted.
    pub certificates: Vec<String>,
}

/// A past or running deploy in a project's history, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// Number of the deploy.
    pub id: DeployId,
    /// Requested kind of change.
    pub action: Action,
    /// Current or final state.
    pub state: DeployState,
    /// Reason for the failure, in a sentence.
    #[serde(default)]
    pub reason: Option<String>,
    /// Time of the request.
    pub started_at: Timestamp,
    /// Duration of the deploy; `None` while it runs.
    #[serde(default)]
    pub took_ms: Option<u64>,
    /// Name of the token that asked.
    #[serde(default)]
    pub by: Option<String>,
    /// Images that the deploy ran, pinned.
    pub images: BTreeMap<WorkloadName, ImageRef>,
    /// True if the project has this config now.
    pub current: bool,
    /// The commit of its config. A rollback, scale or restart has that of the config which it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// The services whose canaries serve, or whose new replicas are watched. A promotion ends that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Trial>,
    /// The ids of the backups that were made before it, by their volumes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<VolumeName, String>,
}

impl HistoryEntry {
    /// Returns true if a rollback to it is possible, and would change something.
    pub fn is_rollback_target(&self) -> bool {
        self.state == DeployState::Succeeded && !self.current && !self.images.is_empty()
    }
}

/// A deploy with its project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectDeploy {
    pub project: ProjectName,
    #[serde(flatten)]
    pub entry: HistoryEntry,
}
