//! `/v1/projects/{project}/layers`: lets a push skip the layers that a node has, and send the others as deltas.

use std::collections::BTreeMap;

use mill_model::{BaseLayer, BlobDescriptor, Digest, ImageRef, NodeName, ProjectName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Answerer, Effect, Endpoint, Route};
use crate::images::MissingBlob;

pub const FIND: Endpoint<ProjectName, LayerQuery, FoundLayers> =
    Endpoint::post("/v1/projects/{project}/layers/find", "Find stored layers by their uncompressed digests")
        .details(
            "Searches the images that the token may see. The project's next manifest can name the results.",
        )
        .effect(Effect::Write)
        .answerer(Answerer::Named);

pub const SIGNATURE: Endpoint<ProjectName, BaseLayer, LayerSignature> =
    Endpoint::post("/v1/projects/{project}/layers/signature", "List the chunks of a stored layer")
        .effect(Effect::Write)
        .answerer(Answerer::Named);

pub const PATCH: Endpoint<ProjectName, PatchRequest, PatchState> =
    Endpoint::post("/v1/projects/{project}/layers/patch", "Rebuild a layer from a stored one and a delta")
        .details("Upload the delta as a blob, and repeat the request until it isn't missing.")
        .effect(Effect::Write)
        .answerer(Answerer::Named);

pub(crate) const ROUTES: &[Route] = &[FIND.route, SIGNATURE.route, PATCH.route];

/// The layers of an image that is about to be pushed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LayerQuery {
    /// Digests of the uncompressed layers.
    pub diff_ids: Vec<Digest>,
    /// The most similar image in the cluster, with its digest.
    #[serde(default)]
    pub previous: Option<ImageRef>,
}

/// The layers that a node has for an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FoundLayers {
    /// The node that must receive the rest of the push.
    pub node: NodeName,
    /// The stored blobs, by the digests of their uncompressed content.
    #[schemars(with = "BTreeMap<String, BlobDescriptor>")]
    pub found: BTreeMap<Digest, BlobDescriptor>,
    /// The previous image's other layers, the highest first.
    pub bases: Vec<BaseLayer>,
}

/// The chunks of an uncompressed layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LayerSignature {
    /// Base64 of 12 bytes per chunk: the first eight of its SHA-256, and its big-endian length.
    pub chunks: String,
}

/// A layer as a difference from another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PatchRequest {
    pub base: BaseLayer,
    pub delta: BlobDescriptor,
    /// Digest of the uncompressed result, which the node verifies.
    pub diff_id: Digest,
    /// Size of the uncompressed result.
    pub size: u64,
}

/// The state of a layer that is sent as a delta.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PatchState {
    /// The node needs the rest of the delta.
    Missing(MissingBlob),
    /// The node has stored the layer.
    Stored(BlobDescriptor),
}
