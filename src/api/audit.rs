//! `GET /v1/audit?follow=&since_id=`: what was done, on whose word. A list, or with `follow` a stream.

use mill_model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError, EventStream};
use crate::endpoint::{Endpoint, ListOrEvents};
use crate::events::EventQuery;

pub const LIST: Endpoint<(), EventQuery, ListOrEvents<AuditRecord>> = Endpoint::get(
    "/v1/audit",
    "List or follow the audit log",
)
.access(Access::Admin)
.details(
    "With `follow`, the response is a stream whose event IDs are the record numbers. They are the same on \
         every node and after a restart.",
);

impl Api {
    pub async fn audit(&self, since_id: Option<u64>) -> Result<Vec<AuditRecord>, ClientError> {
        self.call(LIST.list(), &(), &EventQuery { follow: false, since_id }).await
    }

    pub async fn follow_audit(&self, since_id: Option<u64>) -> Result<EventStream<AuditRecord>, ClientError> {
        self.follow(LIST.events(), &(), &EventQuery { follow: true, since_id }).await
    }
}

/// A write that was done. Refused ones are in the log of the node that refused them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// Counts up over the cluster; also the stream's event id.
    pub id: u64,
    /// Time of the request.
    pub at: Timestamp,
    /// The token's name, or `local` for the node's own socket.
    pub token: String,
    /// The address that it was asked from, or `local socket`.
    pub from: String,
    /// Method and path of the request.
    pub what: String,
    /// Name of the object that the request created; absent: no object with a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made: Option<String>,
}
