//! `/v1/images`: images that the cluster keeps itself, so that it needs no registry.

use mill_model::{Bytes, Digest, ImageId, ImageRef, NodeName, ProjectName, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Effect, Endpoint, Octets, Route};
use crate::error::Code;

pub const LIST: Endpoint<(), (), Images> =
    Endpoint::get("/v1/images", "List the images that were pushed to the cluster");
pub const PUSH: Endpoint<Workload, PushRequest, Push> = Endpoint::post(
    "/v1/projects/{project}/images/{image}",
    "Add an image, or list its missing blobs",
)
.details("Upload the missing blobs to the node named in the response, and repeat the request there until none is missing.")
.effect(Effect::Write)
.answerer(Answerer::Named)
.refusals(&[Code::NotYet]);
pub const APPEND: Endpoint<BlobPosition, Octets, BlobEnd> =
    Endpoint::put("/v1/projects/{project}/blobs/{digest}/{offset}", "Upload the next chunk of a blob")
        .details("A chunk is dropped unless its offset is the current end of the blob.")
        .effect(Effect::Write)
        .answerer(Answerer::Named);
pub const DELETE: Endpoint<ImageId, (), Image> = Endpoint::delete(
    "/v1/projects/{project}/images/{image}/{digest}",
    "Delete an unused version of an image",
);

pub const LOOK_UP: Endpoint<ProjectName, LookupQuery, Lookup> = Endpoint::get(
    "/v1/projects/{project}/registry-image",
    "Ask a registry whether it has an image",
)
.details("The request uses the cluster's logins and mirrors. It fails if the registry gives no clear answer.")
.access(Access::Deploy)
.refusals(&[Code::NoImage]);

pub(crate) const ROUTES: &[Route] = &[LIST.route, PUSH.route, APPEND.route, DELETE.route, LOOK_UP.route];

impl Api {
    pub async fn images(&self) -> Result<Images, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn push_image(
        &self,
        repository: &Workload,
        request: &PushRequest,
    ) -> Result<Push, ClientError> {
        self.call(PUSH, repository, request).await
    }

    pub async fn append_blob(&self, position: &BlobPosition, bytes: Vec<u8>) -> Result<BlobEnd, ClientError> {
        self.call(APPEND, position, &Octets(bytes)).await
    }

    pub async fn delete_image(&self, id: &ImageId) -> Result<Image, ClientError> {
        self.call(DELETE, id, &()).await
    }
}

/// An image that a registry may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LookupQuery {
    /// Its name, with a digest.
    pub image: ImageRef,
}

/// The answer of a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lookup {
    /// Whether the registry has the image.
    pub presence: Presence,
}

/// The presence of an image in a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// The nodes can pull it.
    Present,
    /// The registry has it, but not for the nodes' platform.
    OtherPlatform,
    /// The registry lacks it, or doesn't let the cluster see it.
    Absent,
}

/// The cluster's own images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Images {
    /// The kind of machine that the answering node is: `linux/amd64`.
    pub platform: String,
    /// Nodes that should have each image: two, or one if no other is up.
    pub copies_wanted: usize,
    /// By name, the newest first.
    pub images: Vec<Image>,
    /// The deployed images of registries, with their copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub registry_copies: Vec<RegistryCopy>,
}

/// The nodes that keep a copy of an image from a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryCopy {
    /// Its name with its digest.
    pub image: ImageRef,
    /// Nodes that have it and are up.
    pub nodes: Vec<NodeName>,
}

/// One version of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Image {
    /// Its name with its digest: `mill.local/shop/web@sha256:…`.
    pub image: ImageRef,
    pub tags: Vec<String>,
    /// Digest of the files that it was built from, as its pusher gave it.
    #[serde(default)]
    pub source: Option<Digest>,
    /// Size of its compressed layers and its config.
    pub bytes: Bytes,
    pub pushed_at: Timestamp,
    /// Name of the token that pushed it.
    #[serde(default)]
    pub by: Option<String>,
    /// Nodes that have it and are up.
    pub nodes: Vec<NodeName>,
    /// Nodes that have it and are down.
    #[serde(default)]
    pub nodes_down: Vec<NodeName>,
    #[serde(default)]
    pub used_by: Vec<Workload>,
}

/// Body of `POST /v1/projects/{p}/images/{i}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PushRequest {
    /// Text of the OCI manifest of one image, not of an index.
    pub manifest: String,
    /// It is taken from the version that has it.
    pub tag: String,
    /// Digest of the files that it was built from.
    #[serde(default)]
    pub source: Option<Digest>,
}

/// State of a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Push {
    /// The node that receives it.
    pub node: NodeName,
    /// Its name, with its tag and its digest.
    pub image: ImageRef,
    /// If there is none, the cluster has the image now.
    pub missing: Vec<MissingBlob>,
}

/// A config or layer that a node lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingBlob {
    pub digest: Digest,
    pub size: u64,
    /// Bytes of it that the node has.
    pub offset: u64,
}

/// Answer to some bytes of a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobEnd {
    /// Bytes of it that the node has now.
    pub offset: u64,
}

/// A place in a blob of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobPosition {
    pub project: ProjectName,
    pub digest: Digest,
    pub offset: u64,
}
