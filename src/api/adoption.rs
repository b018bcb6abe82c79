//! Defines the routes by which a project moves in from a Docker Engine on a node.

use std::collections::BTreeSet;

use mill_model::volume::ReplicaPath;
use mill_model::{ImageRef, NodeName, ProjectName, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::archives::ArchiveTold;
use crate::endpoint::{Answerer, Effect, EmptyAnswer, Endpoint, Messages, Route};
use crate::error::Code;

pub const FIND: Endpoint<ProjectName, (), Vec<DockerProject>> = Endpoint::get(
    "/v1/projects/{project}/docker",
    "List the nodes on which Docker has a Compose project of this name",
)
.access(Access::Deploy);

pub const PREFETCH: Endpoint<(), PrefetchRequest, PrefetchResult> =
    Endpoint::post("/v1/images/prefetch", "Pull an image to a node")
        .details("Repeat the request until the image is ready.")
        .access(Access::Admin)
        .effect(Effect::Write)
        .answerer(Answerer::Named)
        .refusals(&[Code::NoImage]);

pub const MIRROR: Endpoint<VolumeId, MirrorQuery, Messages<MirrorPass, ArchiveTold>> = Endpoint::get(
    "/v1/projects/{project}/volumes/{volume}/transfer/mirror",
    "Import a directory of the volume's node in passes, over a WebSocket",
)
.details("The node answers each message after it has copied the changes. A lost connection fails the import.")
.access(Access::Admin)
.effect(Effect::Write)
.refusals(&[Code::NotYet]);

pub const ASSIGN: Endpoint<VolumeId, ReplicaPath, EmptyAnswer> = Endpoint::put(
    "/v1/projects/{project}/volumes/{volume}/replica",
    "Make an imported volume the anonymous volume of a replica",
)
.details("The project must have no containers.")
.access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[FIND.route, PREFETCH.route, MIRROR.route, ASSIGN.route];

/// A Compose project of which a node's Docker has containers or volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DockerProject {
    pub node: NodeName,
    /// Its name in Docker.
    pub name: String,
    /// Number of its running containers.
    pub running: usize,
    /// The node's paths that those may write.
    pub written_paths: BTreeSet<String>,
    /// Commands that open its published ports in the node's firewall, which Docker bypasses.
    pub missing_rules: BTreeSet<String>,
}

/// An image that a node is to pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PrefetchRequest {
    /// With its digest.
    pub image: ImageRef,
}

/// The state of a pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrefetchResult {
    /// True if containers can start from the image at once.
    pub ready: bool,
}

/// The source of an import.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MirrorQuery {
    /// Absolute path of a directory.
    pub path: String,
}

/// Message from the client: copy the changes since the last pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum MirrorPass {
    /// Programs may be writing to the directory.
    Live,
    /// None does any more. This pass completes the import.
    Last,
}
