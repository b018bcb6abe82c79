//! `/v1/settings`: the settings of the whole cluster.

use mill_model::{ClusterSettings, SettingsChange};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};

pub const GET: Endpoint<(), (), ClusterSettings> =
    Endpoint::get("/v1/settings", "Show the cluster's settings");
pub const CHANGE: Endpoint<(), SettingsChange, ClusterSettings> =
    Endpoint::post("/v1/settings", "Update the given cluster settings").access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[GET.route, CHANGE.route];

impl Api {
    pub async fn settings(&self) -> Result<ClusterSettings, ClientError> {
        self.call(GET, &(), &()).await
    }

    pub async fn change_settings(&self, request: &SettingsChange) -> Result<ClusterSettings, ClientError> {
        self.call(CHANGE, &(), request).await
    }
}
