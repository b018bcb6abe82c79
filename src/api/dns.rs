//! `GET /v1/dns`: what the name server answers a container, and why.

use mill_model::ProjectName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError};
use crate::endpoint::Endpoint;
use crate::error::Code;

pub const EXPLAIN: Endpoint<(), DnsQuery, DnsAnswer> =
    Endpoint::get("/v1/dns", "Explain how a DNS query from a container is resolved")
        .refusals(&[Code::NotFound, Code::Ambiguous]);

impl Api {
    pub async fn dns(&self, query: &DnsQuery) -> Result<DnsAnswer, ClientError> {
        self.call(EXPLAIN, &(), query).await
    }
}

/// A question that a container may ask.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsQuery {
    /// A name as a program has it, or an IPv4 address.
    pub name: String,
    /// The container's project. Absent: the only one in which the name means something.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectName>,
}

/// The answer of the cluster's name server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsAnswer {
    /// The whole name that is answered.
    pub name: String,
    pub source: DnsSource,
    pub records: Vec<DnsRecord>,
    /// Reasons for the answer, and what follows from it, in sentences.
    pub notes: Vec<String>,
}

/// The origin of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DnsSource {
    /// The cluster has the name.
    Cluster,
    /// The name would be the cluster's, and doesn't exist (NXDOMAIN).
    Missing,
    /// The name servers of the container's node are asked.
    Forwarded,
}

/// A record of an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsRecord {
    /// `A`, `SRV` or `PTR`.
    pub kind: String,
    pub value: String,
}
