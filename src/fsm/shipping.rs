//! The collector to which all nodes ship their containers' output.

use std::sync::Arc;

use mill_model::{ClusterKeyId, Timestamp};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Shipping {
    /// The part of the collector's address that is no secret.
    pub description: String,
    /// Its address and headers, encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
    /// True if that is the previous cluster key.
    pub has_old_key: bool,
    /// Output from before this time isn't shipped. Another address keeps it, so that correcting an address loses nothing.
    pub since: Timestamp,
    /// Requests of a million for which the ingress begins a trace.
    pub traced_per_million: u32,
}

impl Shipping {
    /// The label with which the address is encrypted.
    pub const LABEL: &str = "collector of logs";
}

impl Cluster {
    pub(crate) fn set_shipping(&mut self, new: Option<Shipping>) -> ApplyResult {
        self.check_cluster_key(new.as_ref().and_then(|new| ClusterKeyId::of_sealed(&new.sealed)))?;
        let since = self.shipping.as_ref().map_or(self.time, |old| old.since);
        self.shipping = new.map(|new| Shipping { since, has_old_key: false, ..new });
        Ok(CommandOutput::Plain)
    }
}
