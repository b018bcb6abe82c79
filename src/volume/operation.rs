//! Defines the operations that the state machines ask for, and their results.
//!
//! An operation may leave resources, such as connections or paused containers, for the later operations of its activity.
//! [`crate::Effect::Release`] frees them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use mill_fsm::Command;
use mill_fsm::backup::SavedBackup;
use mill_model::cloud::{Change, Server, VolumeListing};
use mill_model::mirror::CopyState;
use mill_model::volume::FormerRole;
use mill_model::volume::{Disk, Inspection, NewCopy, SyncNumber};
use mill_model::{AllocId, Bytes, ContainerName, NodeId, Timestamp, TransferId, VolumeId};
use thiserror::Error;

use crate::mirror::{MirrorOperation, VolumeUse};

#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Waits until this node's state has every entry that was committed before.
    CatchUp,
    /// Has the leader commit a command, and waits until this node's state shows it.
    Write(Box<Command>),
    /// As [`Self::Write`], but fails unless this node is the leader.
    Propose(Box<Command>),
    Storage(VolumeId, StorageOperation),
    Receive(TransferId, TransferOperation),
    /// Answers the requests of the connected node from the data with this stamp, until that node hangs up.
    Send {
        volume: VolumeId,
        stamp: Option<Timestamp>,
        /// The data must have the mark of a sync. Without it, it is an empty replacement that would overwrite the standby copy.
        was_synced: bool,
    },
    Sync(SyncOperation),
    /// Takes the syncs of the connected node, from this serial on, until that node hangs up.
    KeepStandby {
        volume: VolumeId,
        target: StandbyTarget,
        serial: u64,
    },
    Writers(WriterOperation),
    Backup(BackupOperation),
    Cloud(CloudOperation),
    Mirror(MirrorOperation),
}

/// An operation on this node's data of a volume. Each names the data by its stamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageOperation {
    /// Creates an empty volume, or finds the one of an earlier attempt.
    Create {
        stamp: Option<Timestamp>,
        size: Option<Bytes>,
    },
    /// Replies with [`Reply::Inspected`].
    Inspect(Option<Timestamp>),
    /// Replies with [`Reply::Found`].
    FindData(Option<Timestamp>),
    /// Puts a received copy in the volume's place.
    Install(Timestamp),
    /// Replies with [`Reply::Found`], which is false if the device is missing.
    MountDisk(Disk),
    UnmountDisk,
    /// Keeps former data as a replaced copy of the time `at`.
    KeepReplaced {
        stamp: Option<Timestamp>,
        at: Timestamp,
    },
    /// Removes the volume, and keeps its data as a replaced copy.
    KeepDeleted {
        stamp: Option<Timestamp>,
        at: Timestamp,
    },
    /// Keeps a dropped standby copy as a replaced copy.
    KeepStandby {
        stamp: Timestamp,
        at: Timestamp,
    },
    /// Keeps data that is no longer the volume's for a day, unless its space is needed.
    KeepReclaimable {
        stamp: Option<Timestamp>,
        at: Timestamp,
        source: FormerRole,
    },
    Discard(Option<Timestamp>),
    /// Removes a copy unless it has been the volume.
    DiscardIncoming(Timestamp),
    Remove(Option<Timestamp>),
    /// Brings a standby copy to its committed sync. Replies with [`Reply::Found`], which is false if the disk lacks that.
    SettleStandby(StandbyTarget),
    DiscardStandby(Timestamp),
    /// Sets the data from before a failover aside, under the time `at`.
    KeepDiverged {
        stamp: Option<Timestamp>,
        at: Timestamp,
    },
}

/// A standby copy as the replicated state has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StandbyTarget {
    pub copy: NewCopy,
    /// The serial of its last sync.
    pub committed: Option<u64>,
}

/// An operation of the node that sends changes to standby copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncOperation {
    /// Fails if this node lacks the data of one of these volumes, which have had a sync with these stamps.
    Check(BTreeMap<VolumeId, Option<Timestamp>>),
    /// Learns what the standby node has of the volumes with these stamps. Those in `synced` have had a sync with their stamp.
    Connect {
        to: NodeId,
        serial: u64,
        volumes: BTreeMap<VolumeId, Option<Timestamp>>,
        synced: BTreeSet<VolumeId>,
    },
    /// Sends the changes, and counts their bytes for a move. Replies with [`Reply::Copied`]. The last pass only stores them, so
    /// that paused containers never wait for the other node.
    Pass { is_last: bool, transfer: Option<TransferId> },
    /// Sends the stored changes, and closes the volumes' files.
    Flush,
    /// Marks the volumes with the sync's number, and waits until all changes are on the other node's disk.
    Seal(SyncNumber),
    /// Tells the other node that the sync is committed, and waits until it has applied it.
    Apply,
}

/// An operation of the node that receives a transfer. Those that read data reply with [`Reply::Copied`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferOperation {
    /// Creates the copy or finds it, and tells the old node what it has.
    Connect {
        volume: VolumeId,
        from: NodeId,
        copy: NewCopy,
    },
    /// Fetches the changes of all connected volumes, and writes them to disk. The last pass closes the connections.
    Pass {
        is_last: bool,
    },
    /// Replies with [`Reply::Backups`]: the backups that were made together with this one.
    FindBackups(String),
    Restore {
        volume: VolumeId,
        backup: String,
        copy: NewCopy,
    },
    /// Reads a backup, and checks that the copy would fit on the disk.
    Verify {
        volume: VolumeId,
        backup: String,
        copy: NewCopy,
    },
    /// Replies with [`Reply::Found`], which is true while a client uploads the files.
    FindUpload,
}

/// An operation on the containers that write to some volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriterOperation {
    /// Replies with [`Reply::Starts`].
    CountStarts(BTreeSet<VolumeId>),
    /// Replies with [`Reply::Containers`]: the running containers of these allocs. Listing a container resumes it, so this waits
    /// until no other activity is between this operation and [`Self::Thaw`] for one of the allocs.
    ListRunning(BTreeSet<AllocId>),
    Freeze(Vec<ContainerName>),
    /// Replies with [`Reply::Found`], which is true if all containers were still paused.
    Thaw,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupOperation {
    /// Mounts the volumes with these stamps and lists the store. Replies with [`Reply::Mounted`]. A volume without data is left
    /// out, unless it is `wanted`.
    Prepare {
        volumes: BTreeMap<VolumeId, Option<Timestamp>>,
        wanted: BTreeSet<VolumeId>,
        begun_at: Timestamp,
    },
    RunCommand {
        container: ContainerName,
        command: String,
    },
    /// Waits until few enough other backups of this node copy or upload.
    AwaitTurn,
    /// Prepares a snapshot of each volume that can have one, and an empty local copy of the others. Replies with
    /// [`Reply::FileCopies`].
    CreateCopies,
    /// Updates the local copies. For a snapshot it writes cached data to disk, and the last pass takes the snapshot. The last pass
    /// fails if it takes longer than containers may be paused.
    Pass {
        is_last: bool,
    },
    /// Saves the local copies if there are any, else the volumes themselves. Replies with [`Reply::Saved`].
    Upload,
    /// Removes the backups with these ids from the store.
    Retract(Vec<String>),
    /// Removes the project's expired backups from the store.
    Expire,
}

/// A request to the provider. All but [`Self::Change`] reply with [`Reply::Listing`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CloudOperation {
    FindByName(String),
    FindById(String),
    Create { name: String, size: Bytes, near: Server },
    Change(VolumeListing, Change),
}

pub type OperationResult = Result<Reply, OperationError>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Done,
    Found(bool),
    Inspected(Inspection),
    /// Bytes that the activity has read so far.
    Copied(Bytes),
    Backups(BTreeMap<VolumeId, String>),
    Mounted(BTreeSet<VolumeId>),
    /// The volumes whose files are copied for a backup.
    FileCopies(BTreeSet<VolumeId>),
    /// The writers that were started with the volumes so far. `None` while one is being started.
    Starts(Option<u64>),
    Containers(Vec<ContainerName>),
    Saved(BTreeMap<VolumeId, SavedBackup>),
    Listing(Option<VolumeListing>),
    /// In the order of the request.
    Copies(Vec<CopyState>),
    Uses(Vec<VolumeUse>),
    /// `None` if the disk's size is unknown.
    Room(Option<Bytes>),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct OperationError {
    pub kind: ErrorKind,
    /// The error with its causes.
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorKind {
    /// Another node or the leader didn't answer.
    Unavailable,
    /// The replicated state has refused a command, because it has changed since.
    Refused,
    /// The operation failed on this node, at the store or at the provider.
    Failed,
    /// The sending node can't read the volume.
    SenderFailed,
    /// The files don't fit into the copy of this volume.
    Full(VolumeId),
    /// The provider asks for this pause.
    Throttled(Duration),
}

impl Operation {
    pub(crate) fn write(command: impl Into<Command>) -> Self {
        Self::Write(Box::new(command.into()))
    }

    pub(crate) fn propose(command: impl Into<Command>) -> Self {
        Self::Propose(Box::new(command.into()))
    }

    /// Describes the operation for `mill actors`.
    pub const fn phase(&self) -> &'static str {
        match self {
            Self::CatchUp => "catching up with the leader",
            Self::Write(_) | Self::Propose(_) => "updating the cluster state",
            Self::Storage(_, operation) => operation.phase(),
            Self::Receive(_, operation) => match operation {
                TransferOperation::Connect { .. } => "connecting",
                TransferOperation::Pass { is_last: false } => "copying",
                TransferOperation::Pass { is_last: true } => "copying the last changes",
                TransferOperation::FindBackups(_) => "listing the store",
                TransferOperation::Restore { .. } | TransferOperation::Verify { .. } => "reading the backup",
                TransferOperation::FindUpload => "checking the upload",
            },
            Self::Send { .. } => "sending",
            Self::Sync(operation) => match operation {
                SyncOperation::Check(_) => "checking the volumes",
                SyncOperation::Connect { .. } => "comparing with the copy",
                SyncOperation::Pass { is_last: false, .. } => "sending changes",
                SyncOperation::Pass { is_last: true, .. } => "reading the last changes",
                SyncOperation::Flush => "sending the last changes",
                SyncOperation::Seal(_) | SyncOperation::Apply => "waiting for the standby node's disk",
            },
            Self::KeepStandby { .. } => "connected",
            Self::Mirror(operation) => operation.phase(),
            Self::Writers(operation) => match operation {
                WriterOperation::CountStarts(_) | WriterOperation::ListRunning(_) => "listing its containers",
                WriterOperation::Freeze(_) => "pausing its containers",
                WriterOperation::Thaw => "resuming its containers",
            },
            Self::Backup(operation) => match operation {
                BackupOperation::Prepare { .. } => "listing the store",
                BackupOperation::RunCommand { .. } => "running `before`",
                BackupOperation::AwaitTurn => "waiting for other backups",
                BackupOperation::CreateCopies | BackupOperation::Pass { is_last: false } => "copying",
                BackupOperation::Pass { is_last: true } => "copying the last changes",
                BackupOperation::Upload => "uploading",
                BackupOperation::Retract(_) => "removing an inconsistent backup",
                BackupOperation::Expire => "removing expired backups",
            },
            Self::Cloud(operation) => match operation {
                CloudOperation::FindByName(_) | CloudOperation::FindById(_) => "reading the volume",
                CloudOperation::Create { .. } => "creating",
                CloudOperation::Change(_, Change::Attach(_)) => "attaching",
                CloudOperation::Change(_, Change::Detach(_)) => "detaching",
                CloudOperation::Change(_, Change::Resize(_)) => "enlarging",
                CloudOperation::Change(_, Change::Destroy) => "destroying",
            },
        }
    }
}

impl StorageOperation {
    pub const fn phase(&self) -> &'static str {
        match self {
            Self::Create { .. } => "creating",
            Self::Inspect(_) | Self::FindData(_) => "looking for data",
            Self::Install(_) => "installing the new copy",
            Self::MountDisk(_) => "mounting",
            Self::UnmountDisk => "unmounting",
            Self::KeepReplaced { .. } | Self::KeepReclaimable { .. } => "keeping the replaced data",
            Self::KeepDeleted { .. } | Self::KeepStandby { .. } => "setting the deleted data aside",
            Self::SettleStandby(_) => "applying the last sync",
            Self::KeepDiverged { .. } => "setting the former data aside",
            Self::Discard(_) | Self::DiscardIncoming(_) | Self::DiscardStandby(_) => "removing a copy",
            Self::Remove(_) => "removing the data",
        }
    }
}

impl OperationError {
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub fn failed(message: impl Display) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    pub fn unavailable(message: impl Display) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// Returns true if the same operation may succeed later without any repair.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Refused)
    }
}
