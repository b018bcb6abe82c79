//! Defines the page that the ingress serves in place of a project's routes.

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The message on the page: a few sentences.
pub const MESSAGE_BYTES_MAX: usize = 1000;

/// A page of the user's own. It fits a logo as a data URL, and is in every node's memory and in each table of the ingress.
pub const PAGE_BYTES_MAX: usize = 64 << 10;

/// Networks that still reach the project: an office and some colleagues at home.
pub const NETWORKS_MAX: usize = 64;

/// The answer to a project's HTTP requests during maintenance. Its status is 503.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Maintenance {
    /// Plain text in place of the default sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// HTML in place of the default page, for clients that accept HTML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    /// Clients in these networks still reach the project.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub allow_networks: Vec<IpNet>,
}
