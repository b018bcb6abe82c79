//! Defines the routes and types of shipping logs and traces.

use mill_model::{Advice, NodeName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, EmptyAnswer, Endpoint, Route};
use crate::error::Code;
use crate::secrets::Value;

pub const GET: Endpoint<(), (), Shipping> =
    Endpoint::get("/v1/shipping", "Show the log collector and each node's shipping status")
        .refusals(&[Code::NotFound])
        .access(Access::Admin);
pub const SET: Endpoint<(), ShippingRequest, Shipping> =
    Endpoint::put("/v1/shipping", "Ship all container logs to a collector")
        .access(Access::Admin)
        .effect(Effect::Write)
        .secret();
pub const REMOVE: Endpoint<(), (), EmptyAnswer> =
    Endpoint::delete("/v1/shipping", "Stop shipping to the collector")
        .refusals(&[Code::NotFound])
        .access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[GET.route, SET.route, REMOVE.route];

pub(crate) const UNSHIPPED: Advice = Advice::mend(
    "logs stay on disk and are shipped later, unless the collector rejects them as invalid; traces are lost",
    "`mill ship show` shows each node's error; `mill ship set` changes the collector's address",
);

/// The collector of logs and traces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Shipping {
    /// The part of its address that is no secret.
    pub description: String,
    /// Output from before this time isn't shipped.
    pub since: Timestamp,
    /// Requests of a million for which the ingress begins a trace.
    pub traced_per_million: u32,
    /// The nodes that answer.
    pub nodes: Vec<NodeShipping>,
}

/// The work of one node since its daemon started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeShipping {
    /// Name of the node.
    pub node: NodeName,
    /// Lines that the collector has taken.
    pub lines: u64,
    /// Spans that the collector has taken.
    pub spans: u64,
    /// Lines that the collector has refused for good.
    pub refused_lines: u64,
    /// The reason for which the last batch wasn't taken, or a log can't be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The address of a collector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShippingRequest {
    /// `https://…` or `http://…` for OTLP; `syslog+tls://…`, `syslog+tcp://…` or `syslog+udp://…`.
    pub url: Value,
    /// Headers for OTLP, as lines of `NAME: VALUE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<Value>,
    /// Requests of a million for which the ingress begins a trace. OTLP only.
    #[serde(default)]
    pub traced_per_million: u32,
    /// True to set it even if it doesn't take a test line now.
    #[serde(default)]
    pub skip_test: bool,
}
