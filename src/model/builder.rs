//! Defines the builder, a task that builds images on a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ImageRef;

/// The image that Buildah's maintainers publish. With `latest`, a new release of Buildah could break a cluster's builds.
pub const DEFAULT_IMAGE: &str = "quay.io/buildah/stable:v1.43";

/// The directory in a builder's container that outlives it.
pub const CACHE_PATH: &str = "/mill/cache";

/// Whether deployers may build images on a node.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BuilderSetting {
    /// They may not.
    #[default]
    Off,
    /// Builders run this image, which has Buildah.
    Image(Box<ImageRef>),
}

impl BuilderSetting {
    pub fn image(&self) -> Option<&ImageRef> {
        match self {
            Self::Off => None,
            Self::Image(image) => Some(image),
        }
    }
}
