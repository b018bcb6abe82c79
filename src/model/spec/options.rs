//! Defines the options of a container.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::resources::Bytes;

/// Settings of a container that reach its runtime unchanged. `src/config/options.rs` has a row for each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContainerOptions {
    /// `user`, `user:group`, by name or number; `None`: the image's.
    pub user: Option<String>,
    /// Absolute path; `None`: the image's.
    pub workdir: Option<String>,
    /// True if the container's root file system is read-only.
    pub read_only_root: bool,
    /// True if its programs may gain privileges by executing others, as `sudo` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_privileges: bool,
    /// Capabilities beyond the defaults: `NET_ADMIN`, without `CAP_`.
    pub cap_add: Vec<String>,
    /// Capabilities taken away; `ALL` takes all of the defaults.
    pub cap_drop: Vec<String>,
    /// Paths of the node's devices that it may use.
    pub devices: Vec<String>,
    /// Size of `/dev/shm`. `None`: 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<Bytes>,
}
