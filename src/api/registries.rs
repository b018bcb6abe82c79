//! `GET /v1/registries`, `POST /v1/registries`, `DELETE /v1/registries/{host}`: how the cluster is known to registries.

use std::fmt;

use mill_model::{RegistryHost, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{EmptyAnswer, Endpoint, Route};

pub const LIST: Endpoint<(), (), Vec<RegistryInfo>> =
    Endpoint::get("/v1/registries", "List the registries that the cluster has credentials for")
        .access(Access::Admin);
pub const SET: Endpoint<(), SetRegistry, RegistryInfo> =
    Endpoint::post("/v1/registries", "Store credentials for a registry, encrypted")
        .access(Access::Admin)
        .secret();
pub const DELETE: Endpoint<RegistryHost, (), EmptyAnswer> =
    Endpoint::delete("/v1/registries/{host}", "Delete the credentials for a registry").access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[LIST.route, SET.route, DELETE.route];

impl Api {
    pub async fn registries(&self) -> Result<Vec<RegistryInfo>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn set_registry(&self, request: &SetRegistry) -> Result<RegistryInfo, ClientError> {
        self.call(SET, &(), request).await
    }

    pub async fn delete_registry(&self, host: &RegistryHost) -> Result<(), ClientError> {
        self.call(DELETE, host, &()).await.map(drop)
    }
}

/// A registry that the cluster has credentials for. The password is never given out again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryInfo {
    /// Its host, with a port if need be.
    pub host: RegistryHost,
    /// User name for the registry.
    pub user: String,
    /// Time at which the credentials were set.
    pub set_at: Timestamp,
    /// Name of the token that set the credentials.
    pub set_by: String,
    /// Time at which the password expires, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRegistry {
    /// Its host, with a port if need be.
    pub host: RegistryHost,
    /// User name for the registry.
    pub user: String,
    /// The password, or the token that stands for it.
    pub password: String,
}

impl fmt::Debug for SetRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetRegistry")
            .field("host", &self.host)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
