//! `GET /v1/certs`: the certificates that the node that answers shows.

use mill_model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Endpoint, Route};

pub const LIST: Endpoint<(), (), Vec<Certificate>> =
    Endpoint::get("/v1/certs", "List the certificates that a node presents").answerer(Answerer::Named);
pub const ROTATE_CA: Endpoint<(), RotateCa, RotatedCa> =
    Endpoint::post("/v1/certs/rotate-ca", "Rotate the cluster's CA; the old CA stays trusted temporarily")
        .access(Access::Admin)
        .answerer(Answerer::Manager);

pub(crate) const ROUTES: &[Route] = &[LIST.route, ROTATE_CA.route];

impl Api {
    pub async fn certificates(&self) -> Result<Vec<Certificate>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn rotate_ca(&self, request: &RotateCa) -> Result<RotatedCa, ClientError> {
        self.call(ROTATE_CA, &(), request).await
    }
}

/// Certificate of the cluster or of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Certificate {
    /// Owner of the certificate.
    pub of: Owner,
    /// The SHA-256 of it. Of the CA's: what tokens carry.
    pub fingerprint: String,
    /// Not valid before.
    pub from: Timestamp,
    /// Not valid after.
    pub until: Timestamp,
    /// Time at which the node renews the certificate by itself; absent: it isn't renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewed_at: Option<Timestamp>,
}

/// The cluster shall have another CA.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateCa {
    /// Period during which the previous one is still trusted; absent: thirty days; 0: not at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_ms: Option<u64>,
}

/// The cluster has another CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RotatedCa {
    /// Its fingerprint: what tokens carry that are made from now on.
    pub fingerprint: String,
    /// Until when the one before is trusted, and so are tokens that carry its fingerprint.
    pub previous_until: Timestamp,
}

/// Owner of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// The cluster's CA.
    Ca,
    /// Certificate of the node.
    Node,
}
