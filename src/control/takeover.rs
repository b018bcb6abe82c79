//! Finds the state with which a node leads alone, after its cluster has lost the majority for good.

use mill_consensus::Kind;
use mill_fsm::{Cluster, Halt};
use mill_model::NodeId;
use mill_wal::RecoveredLog;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum StateOfLogError {
    /// The node has joined and was given no state yet.
    #[error("the node has no state yet")]
    Missing,
    #[error(transparent)]
    Halt(#[from] Halt),
}

/// Returns the state with all entries of the log applied. Which of them were committed isn't known without a majority, and a
/// confirmed write may be among the last.
///
/// # Errors
/// The log has no state, or another version of Mill wrote it.
pub fn state_of_log(
    log: &RecoveredLog,
    is_absent: &dyn Fn(NodeId) -> bool,
) -> Result<Vec<u8>, StateOfLogError> {
    let mut cluster = match &log.snapshot {
        Some(snapshot) => Cluster::from_snapshot(&snapshot.data)?,
        None => return Err(StateOfLogError::Missing),
    };
    let is_command = |entry: &&mill_wal::Entry| {
        Kind::from_number(entry.kind) == Some(Kind::Command) && !entry.data.is_empty()
    };
    for entry in log.entries.iter().filter(is_command) {
        // What is refused changes nothing, as in every node that applies it.
        let _ = cluster.apply(&entry.data)?;
    }
    cluster.note_absences_in_recovery(is_absent);
    Ok(cluster.to_snapshot())
}
