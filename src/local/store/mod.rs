//! The store for backups: a repository in restic's format, in a directory, behind SFTP or in an S3 bucket.
//!
//! This module has the requests. `mill-store` carries them out, in a process of its own ([`StoreWorkers`]).
//!
//! # Why a process
//! The library can't be cancelled, keeps threads and an index of the whole repository in memory, and may hang on a file server.
//! A process is killed, gives all of that back, and runs at a low priority, which the daemon must not.

mod location;
mod worker;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use async_trait::async_trait;
use mill_model::backup::{Snapshot, Subject};
use mill_model::{Bytes, Timestamp};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use location::{Location, LocationError};
pub use worker::{StoreWorkers, WORKER_COMMAND, WorkerInput, WorkerLine};

/// Name of the directory with a node's cache and temporary files for the store, within its data directory.
pub const DIRECTORY: &str = "store-cache";

/// Time for which a failing request is repeated while a client waits. Its deadline leaves room for an error with the cause.
pub const CLIENT_RETRY_TIME: Duration = Duration::from_secs(10);

/// The same for background work. It outlasts the restart of a storage server.
pub const JOB_RETRY_TIME: Duration = Duration::from_secs(120);

#[async_trait]
pub trait Stores: Send + Sync + 'static {
    /// Carries out a request, and adds the bytes of files that it has dealt with to `done`. It ends when the future is dropped.
    async fn run(&self, request: StoreRequest, done: Arc<AtomicU64>) -> Result<StoreAnswer, StoreError>;
}

#[derive(Serialize, Deserialize)]
pub struct StoreRequest {
    pub access: StoreAccess,
    pub task: StoreTask,
    /// Time for which a request to the store is repeated after a temporary error.
    pub retry_time: Duration,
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
    /// The id of the repository's key file that has the same passphrase as `state_key`. `None` if a version before 0.5 has set the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
    /// The time until which the cluster had another store. That one's backups may need the secrets from before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_store_until: Option<Timestamp>,
    /// True if no file of the store may be changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct S3Login {
    pub key_id: String,
    pub secret: String,
    pub region: String,
}

#[derive(Serialize, Deserialize)]
pub enum StoreTask {
    /// Finds the repository's key. Creates the repository if there is none and that is allowed. If the repository has lost its
    /// key files and the request has its master key, the passphrase gets a new one.
    Open {
        passphrase: String,
        may_create: bool,
    },
    /// Lists the snapshots that Mill has saved, the oldest first. Progress counts the bytes that weren't cached.
    List,
    /// Saves directories as snapshots with one time. None is saved unless the store has all of their data.
    Save {
        series: String,
        at: Timestamp,
        /// A daemon that an upgrade hasn't restarted yet sends none.
        #[serde(default)]
        written_by: Option<mill_model::backup::StatePosition>,
        sources: Vec<SaveSource>,
    },
    Forget {
        ids: Vec<String>,
    },
    /// Reads a snapshot into an empty directory, or into nothing. Fails if its data is larger than `size`.
    Restore {
        id: String,
        directory: Option<PathBuf>,
        size: Option<Bytes>,
    },
    /// Repairs the index, and frees the space of forgotten snapshots. Data that was written or marked within `grace` stays.
    Prune {
        grace: Duration,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SaveSource {
    pub directory: PathBuf,
    pub subject: Subject,
    /// An earlier snapshot. Files that haven't changed since aren't read.
    pub parent: Option<String>,
    /// For a copy: a file with the change times of the original's files (`ChangeTimes` in `mill-drivers-storage`).
    pub change_times: Option<PathBuf>,
    /// For a copy: the files that belong to it, but are only in the original.
    pub left_out: Option<LeftOutList>,
    /// Set if the directory is in a device-mapper snapshot.
    pub device: Option<SourceDevice>,
}

/// The arguments of `LeftOutFiles::open` in `mill-drivers-storage`.
#[derive(Clone, Serialize, Deserialize)]
pub struct LeftOutList {
    pub list: PathBuf,
    pub original: PathBuf,
}

/// A device-mapper snapshot that a backup reads.
#[derive(Clone, Serialize, Deserialize)]
pub struct SourceDevice {
    /// The name of the device that it is a snapshot of.
    pub origin: String,
    /// A time just before the snapshot was taken.
    pub taken_at: Timestamp,
}

/// The parts that a task doesn't answer are empty.
#[derive(Default, Serialize, Deserialize)]
pub struct StoreAnswer {
    /// Those that were listed or saved.
    pub snapshots: Vec<Snapshot>,
    pub key: String,
    /// The id of the key file that the passphrase opens.
    #[serde(default)]
    pub key_file: Option<String>,
    /// True if the request's key file is gone, and the repository has others.
    #[serde(default)]
    pub has_other_passphrase: bool,
    /// True if the repository was created.
    pub is_new: bool,
    /// The missing and damaged files that the task has met.
    pub damage: Vec<Damage>,
    /// The size of the restored files without their holes.
    pub data_bytes: Bytes,
}

/// A file of the repository that can't be used.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
pub enum Damage {
    #[error("{path} is missing")]
    Missing { path: String },
    #[error("{path} is damaged")]
    Corrupt { path: String },
    #[error("{path} is damaged, and new backups will still rely on it, because it can't be marked: {reason}")]
    Unmarked { path: String, reason: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum StoreError {
    #[error("there is no repository at {location}")]
    Missing { location: String },
    #[error("wrong passphrase for the repository")]
    Passphrase,
    #[error(
        "the repository has no intact key file, so its passphrase can't open it. While the cluster runs, `mill backup store set` with the same location writes a new one"
    )]
    NoKeyFile,
    /// A file system that the task writes to is full.
    #[error("{reason}")]
    Full { reason: String },
    #[error("the store doesn't allow deleting files")]
    AppendOnly,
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

    /// Returns whether the store is a directory, and this node finds no repository in it.
    pub fn is_missing_directory(&self) -> bool {
        matches!(self, Self::Missing { location } if matches!(location.parse(), Ok(Location::Directory(_))))
    }
}

/// Describes the first of several problems, and counts the others. `None` if there is none.
pub fn summarize(mut problems: impl Iterator<Item = impl fmt::Display>) -> Option<String> {
    let first = problems.next()?;
    Some(match problems.count() {
        0 => first.to_string(),
        others => format!("{first} (and {others} more)"),
    })
}
