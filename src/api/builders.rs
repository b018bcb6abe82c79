//! `/v1/projects/{project}/builders`: tasks that build images on a node.
//!
//! A client starts a builder, runs the commands of [`SCRIPT`] in it with `exec`, has the node import the new layers, and pushes the
//! manifest itself. So a builder holds no token, and build secrets aren't stored.

use mill_model::{AllocId, Digest, ImageRef, ProjectName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Answerer, Effect, Endpoint, Route};
use crate::error::Code;
use crate::images::BlobEnd;
use crate::tasks::Task;

/// Path of the shell script in a builder's container.
pub const SCRIPT: &str = "/mill/builder.sh";

/// A directory in memory for Dockerfiles and secrets.
pub const INPUTS: &str = "/mill/run";

pub const START: Endpoint<ProjectName, BuilderRequest, Task> = Endpoint::post(
    "/v1/projects/{project}/builders",
    "Start a task that builds images",
)
.details("Needs the cluster setting `builder`. `/mill/builder.sh` in the container describes its commands.")
.refusals(&[Code::NoImage]);

pub const IMPORT: Endpoint<ProjectName, BlobImport, BlobEnd> = Endpoint::post(
    "/v1/projects/{project}/builders/import",
    "Store the next part of a layer that a builder has exported",
)
.details("Send it to the builder's node, and repeat it until the blob is complete.")
.effect(Effect::Write)
.answerer(Answerer::Named);

pub(crate) const ROUTES: &[Route] = &[START.route, IMPORT.route];

/// The files that a builder needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuilderRequest {
    /// Pushed images of directories, with their digests. They are mounted at `/mill/contexts/0`, `/mill/contexts/1` and so on.
    pub contexts: Vec<ImageRef>,
}

/// A position in a layer that a builder has exported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlobImport {
    pub builder: AllocId,
    pub digest: Digest,
    pub offset: u64,
}

pub fn context_path(index: usize) -> String {
    format!("/mill/contexts/{index}")
}
