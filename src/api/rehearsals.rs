//! Defines the routes and types of rehearsals: deploys to a sealed copy of a project, on its latest backups.

use mill_model::names::VolumeName;
use mill_model::{Advice, Bytes, DeployId, ProjectName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::deploys::DeployRequest;
use crate::endpoint::{EmptyAnswer, Endpoint, Route};
use crate::error::Code;

pub const BEGIN: Endpoint<(), DeployRequest, Rehearsal> =
    Endpoint::post("/v1/rehearsals", "Rehearse a deploy in a sealed copy of its project")
        .details("The project itself doesn't change. While its copy from an earlier rehearsal exists, the answer is `overloaded`.")
        .refusals(&[Code::BadConfig, Code::NoImage, Code::DataAtRisk, Code::Conflict, Code::Overloaded]);
pub const GET: Endpoint<ProjectName, (), Rehearsal> =
    Endpoint::get("/v1/projects/{project}/rehearsal", "Show a project's last rehearsal");
pub const END: Endpoint<ProjectName, EndRequest, EmptyAnswer> = Endpoint::post(
    "/v1/projects/{project}/rehearsal/end",
    "Delete the copy of a rehearsal, and cancel that if it runs",
)
.details("Without this request, the copy is deleted a minute after the result.");

pub(crate) const ROUTES: &[Route] = &[BEGIN.route, GET.route, END.route];

pub(crate) const START_FAILED: Advice = Advice::mend(
    "the project may not come back from its backups; the rehearsal is repeated after a day",
    "`mill up --rehearse` shows the logs of the failure; after a fix, `mill backup schedule --rehearse PROJECTS` repeats it now",
);

/// A deploy to a sealed copy of a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rehearsal {
    pub project: ProjectName,
    /// The project in which it runs. The original's tokens cover it.
    pub copy: ProjectName,
    /// True until that project is deleted.
    pub copy_exists: bool,
    /// It also identifies the rehearsal.
    pub begun_at: Timestamp,
    pub volumes: Vec<RehearsedVolume>,
    /// Absent until all volumes are restored.
    #[serde(default)]
    pub restored_at: Option<Timestamp>,
    /// The deploy of the copy, which begins then.
    #[serde(default)]
    pub deploy: Option<DeployId>,
    /// Absent while it runs.
    #[serde(default)]
    pub ended_at: Option<Timestamp>,
    /// True if all services have become healthy.
    pub passed: bool,
    #[serde(default)]
    pub failure: Option<String>,
}

/// A volume of the copy, and the backup that it starts from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RehearsedVolume {
    pub name: VolumeName,
    pub backup: String,
    pub saved_at: Timestamp,
    pub bytes: Bytes,
}

/// Names a rehearsal, so that a late request doesn't cancel the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndRequest {
    pub begun_at: Timestamp,
}
