//! Defines how files travel between a client and a node: as a tar archive, in the binary messages of a WebSocket.
//!
//! The server's last message is [`ArchiveTold`]. A connection that ends without one was cut.

use mill_model::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, Endpoint, Messages};
use crate::error::{ApiError, Code};

pub const COPY: Endpoint<String, CopyQuery, Messages<ArchiveAsk, ArchiveTold>> =
    Endpoint::get("/v1/files/{name}", "Copy files into a container or out of it, over a WebSocket")
        .access(Access::Deploy)
        .effect(Effect::Write)
        .refusals(&[Code::Ambiguous])
        .details("Binary messages carry the chunks of a tar archive.");

/// The WebSocket's subprotocol.
pub const PROTOCOL: &str = "mill.archive.v1";

/// The files of a container that are copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CopyQuery {
    /// Source or destination in the container. A destination that ends with `/` must be a directory.
    pub path: String,
    /// True if the client sends the archive.
    pub upload: bool,
    /// True if a directory gets the entries of the archive's top directory, and not that directory itself.
    pub contents: bool,
    /// True if uploaded files keep their owners. Else they get that of their directory.
    pub keep_owners: bool,
}

/// Message from the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ArchiveAsk {
    /// No further part follows.
    End,
}

/// The last message of the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ArchiveTold {
    /// The whole archive was sent or unpacked.
    Done {
        /// Length of the archive.
        bytes: Bytes,
    },
    /// Files of a copy may have been written in part. An import has changed nothing.
    Failed { error: ApiError },
}
