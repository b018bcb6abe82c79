//! Defines the request to plan or deploy a config.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_model::compose::ProjectOrigin;
use mill_model::names::VolumeName;
use mill_model::spec::FileEntry;
use mill_model::{Commit, DeployId, ImageRef, ProjectName, RunAction, SecretName, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::secrets::Value;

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
    /// The volumes that the client's files give the services of `keep`. Those share them with the deployed services.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_volumes: BTreeMap<WorkloadName, BTreeSet<VolumeName>>,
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
            kept_volumes: BTreeMap::new(),
        }
    }
}
