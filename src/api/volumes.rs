//! Defines the routes and types of persistent volumes.

use mill_model::names::VolumeName;
use mill_model::{Bytes, NodeName, ProjectName, Timestamp, VolumeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};

pub const LIST: Endpoint<(), (), Vec<Volume>> = Endpoint::get("/v1/volumes", "List the persistent volumes");
pub const GET: Endpoint<VolumeId, (), Volume> =
    Endpoint::get("/v1/projects/{project}/volumes/{volume}", "Show a persistent volume");
pub const DELETE: Endpoint<VolumeId, (), Volume> =
    Endpoint::delete("/v1/projects/{project}/volumes/{volume}", "Delete an unused volume and its data");

pub(crate) const ROUTES: &[Route] = &[LIST.route, GET.route, DELETE.route];

impl Api {
    pub async fn volumes(&self) -> Result<Vec<Volume>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn delete_volume(&self, id: &VolumeId) -> Result<Volume, ClientError> {
        self.call(DELETE, id, &()).await
    }
}

/// A persistent volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volume {
    /// The project that it belongs to.
    pub project: ProjectName,
    /// Its name there.
    pub name: VolumeName,
    /// The node that has its data.
    pub node: NodeName,
    /// True if that node was removed from the cluster.
    #[serde(default)]
    pub node_removed: bool,
    /// Size of the volume.
    pub size: Bytes,
    /// Space taken by the volume's data. `None` if the volume isn't in use or its node doesn't answer.
    #[serde(default)]
    pub used: Option<Bytes>,
    /// The service or task whose config mounts it; `None`: nothing does.
    #[serde(default)]
    pub used_by: Option<WorkloadName>,
    /// Creation time of the volume.
    pub created_at: Timestamp,
    /// True if the volume's data is being removed.
    #[serde(default)]
    pub deleted: bool,
}

impl Volume {
    /// Returns the used share of the volume, in percent.
    pub fn percent(&self) -> Option<u64> {
        let used = self.used?.0.saturating_mul(100);
        used.checked_div(self.size.0).map(|percent| percent.min(100))
    }
}
