//! Executes the operations of `mill-volume` with the node's drivers.

mod backup;
mod cloud;
mod mirror;
mod receive;
mod send;
mod slots;
mod snapshot;
mod standby_copy;
mod storage;
mod sync;
mod writers;

use std::sync::Arc;

use mill_api::backups::SHARE_DIRECTORY;
use mill_drivers_storage::store::StoreError;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::NamedLocks;
use mill_volume::{ErrorKind, Operation, OperationError, OperationResult, Reply};

use super::Connection;
use crate::member::JobContext;
use crate::raft::CommitError;

/// The limits that all volumes of a node share.
#[derive(Clone, Default)]
pub(in crate::volumes) struct SharedLimits {
    slots: slots::BackupSlots,
    /// Lets one activity at a time pause an alloc. If another resumed and paused it in between, the first wouldn't notice.
    pauses: Arc<NamedLocks>,
}

/// The values that an activity keeps from one operation to the next. Dropping them closes connections, removes temporary copies and
/// resumes containers.
pub(in crate::volumes) struct Resources {
    connection: Option<Box<Connection>>,
    reception: receive::Reception,
    syncs: sync::Syncs,
    backup: backup::Backup,
    writers: writers::Writers,
}

impl Resources {
    pub(super) fn new(connection: Option<Box<Connection>>) -> Box<Self> {
        Box::new(Self {
            connection,
            reception: receive::Reception::default(),
            syncs: sync::Syncs::default(),
            backup: backup::Backup::default(),
            writers: writers::Writers::default(),
        })
    }
}

pub(super) async fn execute(
    JobContext { node, log }: &JobContext,
    SharedLimits { slots, pauses }: &SharedLimits,
    resources: &mut Resources,
    operation: Operation,
) -> OperationResult {
    match operation {
        Operation::CatchUp => {}
        Operation::Write(command) => _ = log.write(*command).await?,
        Operation::Propose(command) => _ = log.propose(*command).await?,
        Operation::Storage(id, operation) => return storage::execute(node, &id, operation).await,
        Operation::Receive(id, operation) => return resources.reception.execute(node, id, operation).await,
        Operation::Send { volume, stamp, was_synced } => {
            return send::execute(node, &volume, stamp, was_synced, resources.connection.take()).await;
        }
        Operation::Sync(operation) => {
            return resources.syncs.execute(node, operation, resources.writers.are_paused()).await;
        }
        Operation::KeepStandby { volume, target, serial } => {
            return standby_copy::keep(node, &volume, (target, serial), resources.connection.take()).await;
        }
        Operation::Writers(operation) => return resources.writers.execute(node, pauses, operation).await,
        Operation::Backup(operation) => return Ok(resources.backup.execute(node, slots, operation).await?),
        Operation::Mirror(operation) => {
            return mirror::execute(&*node.outside.drivers.volumes, operation).await;
        }
        Operation::Cloud(operation) => return cloud::execute(node, operation).await,
    }
    log.catch_up().await?;
    Ok(Reply::Done)
}

impl From<CommitError> for OperationError {
    fn from(error: CommitError) -> Self {
        let kind = if error.is_rejection() { ErrorKind::Refused } else { ErrorKind::Unavailable };
        Self::new(kind, format_args!("the cluster state can't be reached: {}", error_chain(&error)))
    }
}

/// Converts an error of this node, the store or the provider.
fn failed(error: impl std::error::Error) -> OperationError {
    OperationError::failed(error_chain(&error))
}

fn store_failed(error: StoreError) -> OperationError {
    if error.is_missing_directory() {
        return OperationError::failed(format!("{error}; {SHARE_DIRECTORY}"));
    }
    failed(error)
}
