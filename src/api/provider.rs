//! Defines the routes and types of the cloud whose block volumes a cluster uses.

use mill_model::cloud::ProviderName;
use mill_model::{Advice, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, EmptyAnswer, Endpoint, Route};
use crate::error::Code;
use crate::secrets::Value;

pub const GET: Endpoint<(), (), Provider> = Endpoint::get("/v1/provider", "Show the cloud volume provider")
    .refusals(&[Code::NotFound])
    .access(Access::Admin);
pub const SET: Endpoint<(), ProviderRequest, Provider> =
    Endpoint::put("/v1/provider", "Set the cloud volume provider, or replace its token")
        .access(Access::Admin)
        .effect(Effect::Write)
        .secret();
pub const REMOVE: Endpoint<(), (), EmptyAnswer> =
    Endpoint::delete("/v1/provider", "Remove the cloud volume provider and its token").access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[GET.route, SET.route, REMOVE.route];

pub(crate) const VOLUME_WAITS: Advice = Advice::mend(
    "services that use the volume can't start until it is attached to their node; no data is lost, and Mill keeps retrying",
    "`mill why SERVICE` shows the next step; `mill provider show` tests the token",
);

/// The cluster's account at a cloud.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Provider {
    pub name: ProviderName,
    /// Address of its API, if that isn't the provider's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    pub nodes: Vec<ProviderNode>,
    /// Volumes at the provider that a cluster of Mill has named, and this one doesn't use.
    pub other_volumes: Vec<String>,
    /// Reason for which the provider's volumes can't be listed now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// A node as the provider knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderNode {
    pub node: NodeName,
    /// Id of its server. `None`: it gets no cloud volumes.
    pub server: Option<u64>,
    pub region: Option<String>,
}

/// An account that the cluster should use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProviderRequest {
    pub name: ProviderName,
    /// A token that may read servers, and read and change volumes.
    pub token: Value,
    /// Address of its API; `None`: the provider's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}
