//! The store for backups: a repository in restic's format, in a directory, behind SFTP or in an S3 bucket.
//!
//! This module has the requests. `mill-store` carries them out, in a process of its own ([`StoreWorkers`]).
//!
//! # Why a process
//! The library can't be cancelled, keeps threads and an index of the whole repository in memory, and may hang on a file server.
//! A process is killed, gives all of that back, and runs at a low priority, which the daemon must not.

mod fake;
mod location;
mod worker;

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use mill_model::{Bytes, Timestamp, VolumeId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use fake::FakeStores;
pub use location::{Location, LocationError};
pub use worker::{StoreWorkers, WORKER_COMMAND, WorkerLine};

pub trait Stores: Clone + Send + Sync + 'static {
    /// Carries out a request, and keeps `done` at the bytes of files that it has dealt with. It ends when the future is dropped.
    fn run(
        &self,
        request: StoreRequest,
        done: Arc<AtomicU64>,
    ) -> impl Future<Output = Result<StoreAnswer, StoreError>> + Send;
}

#[derive(Serialize, Deserialize)]
pub struct StoreRequest {
    pub access: StoreAccess,
    pub task: StoreTask,
}

/// All that a node needs to use a store. The cluster keeps it encrypted, as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StoreAccess {
    pub location: String,
    /// The repository's master key. Empty until [`StoreTask::Open`] has returned it.
    pub key: String,
    pub s3: Option<S3Login>,
    /// The key with which the cluster's state is encrypted besides.
    pub state_key: Option<crate::backup_file::StateKey>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct S3Login {
    pub key_id: String,
    pub secret: String,
    pub region: String,
}

#[derive(Serialize, Deserialize)]
pub enum StoreTask {
    /// Finds the repository's key. Creates the repository if there is none and that is allowed.
    Open { passphrase: String, may_create: bool },
    /// Lists the snapshots that Mill has saved, the oldest first.
    List,
    /// Saves a directory, then forgets all but the newest `keep` snapshots of this subject and series.
    Save { directory: PathBuf, label: Label, keep: u32 },
    /// Reads a snapshot into an empty directory, or into nothing.
    Restore { id: String, directory: Option<PathBuf>, size: Option<Bytes> },
    /// Frees the room of forgotten snapshots.
    Prune,
}

/// The facts by which a snapshot is found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The name under which its cluster saves.
    pub series: String,
    /// `None`: it has the cluster's state.
    pub volume: Option<VolumeId>,
    /// The volume's size.
    pub size: Option<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// 64 hexadecimal digits.
    pub id: String,
    pub label: Label,
    pub at: Timestamp,
    /// Sum of the sizes of its files.
    pub bytes: Bytes,
}

/// The parts that a task doesn't answer are empty.
#[derive(Default, Serialize, Deserialize)]
pub struct StoreAnswer {
    /// Those that were listed, or the one that was saved.
    pub snapshots: Vec<Snapshot>,
    pub key: String,
    /// True if the repository was created.
    pub is_new: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum StoreError {
    #[error("there is no repository at {location}")]
    Missing { location: String },
    #[error("another passphrase opens the repository")]
    Passphrase,
    #[error("the store has made no progress for {seconds} s")]
    Stalled { seconds: u64 },
    /// The reason comes from another process.
    #[error("{reason}")]
    Failed { reason: String },
}

impl StoreError {
    pub fn failed(error: impl fmt::Display) -> Self {
        Self::Failed { reason: error.to_string() }
    }
}

/// Finds a snapshot by the beginning of its id. `None` if none or several have it.
pub fn find<'a>(all: &'a [Snapshot], id: &str) -> Option<&'a Snapshot> {
    let mut found = all.iter().filter(|snapshot| !id.is_empty() && snapshot.id.starts_with(id));
    found.next().filter(|_| found.next().is_none())
}
