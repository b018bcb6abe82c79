//! Names the images that the cluster keeps itself, and describes how a project's images are built.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::image::{DEFAULT_TAG, Digest, ImageError, ImageRef};
use crate::names::{ProjectName, Workload};

/// The registry in the names of images that were pushed to the cluster: `mill.local/PROJECT/NAME`.
pub const CLUSTER_REGISTRY: &str = "mill.local";

/// One version of an image that was pushed to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageId {
    /// Its project and name. No service needs to have that name.
    pub repository: Workload,
    /// Of its manifest.
    pub digest: Digest,
}

/// A config or a layer, as a manifest names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobDescriptor {
    pub media_type: String,
    /// Digest of the stored bytes, which are compressed for a layer.
    pub digest: Digest,
    pub size: u64,
}

/// A stored layer to which a delta refers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BaseLayer {
    /// The project that has the blob.
    pub project: ProjectName,
    pub blob: Digest,
}

/// The `build` of a Compose service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildSpec {
    /// An absolute path, or the address of a repository.
    pub context: String,
    /// Relative to the context.
    pub dockerfile: PathBuf,
    /// The text of the Dockerfile, in place of that file.
    pub inline: Option<String>,
    /// Flags of `docker build` without their dashes, each with its value if it takes one.
    pub flags: Vec<(&'static str, Option<String>)>,
    /// Variables for the builder, which secrets of the build name.
    pub environment: Vec<(String, crate::SecretBox<String>)>,
    /// The name that the Compose file gives the result.
    pub image: Option<String>,
}

impl ImageRef {
    /// The newest image of this name in the cluster.
    pub fn pushed(repository: &Workload) -> Self {
        let (registry, tag) = (CLUSTER_REGISTRY.to_owned(), Some(DEFAULT_TAG.to_owned()));
        Self { registry, repository: repository.to_string(), tag, digest: None }
    }

    /// Its project and name, if it is an image of the cluster.
    pub fn pushed_repository(&self) -> Option<Workload> {
        let (project, name) =
            self.repository.split_once('/').filter(|_| self.registry == CLUSTER_REGISTRY)?;
        Some(Workload { project: project.parse().ok()?, name: name.parse().ok()? })
    }

    /// `None` unless it is an image of the cluster, and pinned.
    pub fn pushed_id(&self) -> Option<ImageId> {
        Some(ImageId { repository: self.pushed_repository()?, digest: self.digest.clone()? })
    }
}

/// Writes it as `mill.local/shop/web@sha256:…`.
impl fmt::Display for ImageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CLUSTER_REGISTRY}/{}@{}", self.repository, self.digest)
    }
}

impl FromStr for ImageId {
    type Err = ImageError;

    fn from_str(text: &str) -> Result<Self, ImageError> {
        text.parse::<ImageRef>()?
            .pushed_id()
            .ok_or_else(|| ImageError::Repository { repository: text.to_owned() })
    }
}
