//! Defines the routes by which a project moves in from a Docker Engine on a node.

use std::collections::BTreeSet;

use mill_model::adoption::AdoptionChanges;
use mill_model::volume::ReplicaPath;
use mill_model::{Advice, ImageRef, NodeName, ProjectName, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::archives::{ArchiveAsk, ArchiveTold};
use crate::endpoint::{Answerer, Effect, EmptyAnswer, Endpoint, Messages, Route};
use crate::error::Code;

pub(crate) const DOCKER_TWIN: Advice = Advice::mend(
    "two copies of a database on the same files corrupt them, and clients may write to the copy that you don't use",
    "stop Docker's containers on the node, and disable the cron job or unit that starts them; check the data if they wrote to a path that Mill's containers use",
);

pub(crate) const UNFINISHED: Advice = Advice::mend(
    "the project may be offline, and can't be deployed",
    "if `mill adopt` is no longer running on the node, run it again with the same arguments",
);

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

pub const RECORD: Endpoint<(), RecordRequest, EmptyAnswer> =
    Endpoint::put("/v1/adoptions", "Record a step of an adoption")
        .details("A project's state shows its record.")
        .access(Access::Admin);

pub const EXPORT: Endpoint<VolumeId, (), Messages<ArchiveAsk, ArchiveTold>> = Endpoint::get(
    "/v1/projects/{project}/volumes/{volume}/archive",
    "Read a volume of a project that isn't deployed, over a WebSocket",
)
.details("Binary messages carry the chunks of a tar archive.")
.access(Access::Admin)
.effect(Effect::Write);

pub(crate) const ROUTES: &[Route] =
    &[FIND.route, PREFETCH.route, MIRROR.route, ASSIGN.route, RECORD.route, EXPORT.route];

/// The records of the projects that move together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordRequest {
    /// The new record of each project. `null` deletes one.
    pub adoptions: AdoptionChanges,
}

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
    /// True if one of its containers has run since Mill adopted it from this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run_since_adoption: bool,
    /// Its networks on which Docker can't start containers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blocked_networks: BTreeSet<String>,
    /// Those that Mill blocks or is about to block, because it runs an adopted project that used them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub networks_to_block: BTreeSet<String>,
}

impl DockerProject {
    /// Returns true once the node has blocked and unblocked the networks as it should.
    pub fn is_settled(&self) -> bool {
        self.blocked_networks == self.networks_to_block
    }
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
