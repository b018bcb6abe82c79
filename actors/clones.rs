//! Keeps a clone of a node out of the cluster while its original runs.
//!
//! # Why
//! - **A clone has the original's keys.** Its first packet in the mesh would cut the original off, so it asks outside the mesh.
//! - **The finding is permanent.** A forgotten clone must not take over, with its old data, during a reboot of the original.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use mill_api::trust::Trust;
use mill_api::{Api, client::Address};
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_model::{NodeName, Timestamp};
use thiserror::Error;
use tokio::time::timeout;

/// A node's own address refuses at once. This delays only the start of a node that has moved, or is behind NAT.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);

#[derive(Debug, Error)]
#[error(
    "this machine is a clone of {node}, which runs at {original}. To make it a new node, run `mill clean` here. To let it replace \
     the original, shut that down permanently, and delete {}",
    mark.display()
)]
pub struct CloneError {
    node: NodeName,
    original: String,
    mark: PathBuf,
}

/// # Errors
/// This machine was found to be a clone.
pub fn refuse_if_marked(home: &NodeDirectory, identity: &Identity) -> Result<(), CloneError> {
    match home.cloned_from() {
        Some(original) => Err(CloneError { node: identity.name.clone(), original, mark: home.clone_mark() }),
        None => Ok(()),
    }
}

/// Returns the start of a daemon that answers as this node at an address.
pub async fn running_at(
    home: &NodeDirectory,
    identity: &Identity,
    host: IpAddr,
    port: u16,
) -> Option<Timestamp> {
    let trust = Trust::from_pem(&home.keys().ok()?.ca_certificate).ok()?;
    let api = Api::remote_without_token(Address::new(host.to_string(), port), &trust).ok()?;
    timeout(ANSWER_DEADLINE, api.member(identity.node)).await.ok()?.ok()?.running_since
}
