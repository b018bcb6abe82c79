//! Defines the routes and types of a cluster whose secrets need a root key.

use std::fmt;

use mill_model::{Advice, NodeName, ShareScheme};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Endpoint, Route};
use crate::secrets::Value;

pub const GET: Endpoint<(), (), SealStatus> =
    Endpoint::get("/v1/seal", "Show whether the node is sealed").access(Access::SeeAll);
pub const UNSEAL: Endpoint<(), UnsealRequest, SealStatus> =
    Endpoint::post("/v1/unseal", "Submit a share of the root key to unseal the node")
        .details("The node keeps shares in memory until it has enough. Then it unseals the other nodes.")
        .access(Access::Admin)
        .secret();
pub const SPLIT: Endpoint<(), SplitRequest, Shares> =
    Endpoint::post("/v1/daemon/shares", "Split the root key into new shares").access(Access::Local).secret();

pub(crate) const ROUTES: &[Route] = &[GET.route, UNSEAL.route, SPLIT.route];

pub(crate) const SEALED: Advice = Advice::mend(
    "the node hasn't had the root key since it booted: containers with secrets wait, and routes have no certificates",
    "run `mill unseal` with enough shares on any node; that node then unseals the others",
);

/// State of a node's root key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SealStatus {
    /// The node that answers.
    pub node: NodeName,
    /// True if it can't open secrets.
    pub sealed: bool,
    /// Number of shares that it holds so far.
    pub given: usize,
    /// Number of shares that it needs in all; `None` before the first.
    pub needed: Option<u8>,
}

/// One share of the root key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnsealRequest {
    pub share: Value,
}

/// A request for new shares. The earlier ones stay valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitRequest {
    /// The number of shares that are needed, and that of all: `3/5`.
    #[schemars(with = "String")]
    pub scheme: ShareScheme,
}

/// Shares of the root key. They are shown once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Shares {
    pub shares: Vec<String>,
}

impl fmt::Debug for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shares({})", self.shares.len())
    }
}
