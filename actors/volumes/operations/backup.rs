//! Executes the steps of one backup: of a volume, and of the others that are saved at the same instant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use mill_api::backups::BackupPhase;
use mill_control::backups::{History, pause_remedy};
use mill_drivers_runtime::containers::ContainerError;
use mill_drivers_storage::store::{SaveSource, StoreError};
use mill_drivers_storage::volumes::{MountedVolume, VolumeError};
use mill_drivers_system::error_chain;
use mill_fsm::Cluster;
use mill_fsm::backup::SavedBackup;
use mill_model::backup::{SavedVolume, Snapshot, StatePosition, Subject};
use mill_model::text::space;
use mill_model::volume::ReplicaPath;
use mill_model::{Bytes, ContainerName, Timestamp, VolumeId};
use mill_volume::{BackupOperation, OperationError, Reply};
use thiserror::Error;
use tokio::time::timeout;
use tracing::warn;

use super::slots::{BackupSlots, Slot};
use super::snapshot::{FinishedCopy, LocalCopy};
use super::{failed, storage, store_failed};
use crate::backups::store::OpenStore;
use crate::channels::BackupProgress;
use crate::member::MemberContext;
use crate::secrets::redactor_of;

/// A backup may lack the changes of this many milliseconds before its time, while its last passes ran.
const UNSAVED_MILLIS: u64 = 60_000;

/// The resources of one backup.
#[derive(Default)]
pub(super) struct Backup {
    progress: Option<Arc<BackupProgress>>,
    mounts: BTreeMap<VolumeId, MountedVolume>,
    /// The volumes that are due. The others are companions.
    wanted: BTreeSet<VolumeId>,
    begun_at: Timestamp,
    /// The snapshots in the store.
    snapshots: Vec<Snapshot>,
    /// The position of the state with which they were compared.
    position: Option<StatePosition>,
    slot: Option<Slot>,
    /// In the order of the volumes.
    copies: Vec<LocalCopy>,
    /// The volumes whose copies aren't snapshots.
    file_copies: BTreeSet<VolumeId>,
}

#[derive(Debug, Error)]
pub(super) enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{id}")]
    Volume { id: VolumeId, source: VolumeError },
    #[error("`before` can't run")]
    Command(#[source] ContainerError),
    #[error("`before` exited with {code}: {output}")]
    CommandFailed { code: u8, output: String },
    #[error("its copy or snapshot on the node's disk has failed")]
    Copy(#[from] std::io::Error),
    #[error(
        "its last changes take longer than {seconds} s to copy, for which its containers are paused; {remedy}"
    )]
    PauseTooLong { seconds: u64, remedy: String },
    #[error(
        "its snapshot ran out of space during the upload; the volume isn't affected. The node's disk had room for {} of changes: free some space, or schedule the backup for a quieter time",
        space(.0.0)
    )]
    SnapshotFull(Bytes),
}

impl From<BackupError> for OperationError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Store(error) => store_failed(error),
            error => failed(error),
        }
    }
}

impl Backup {
    pub(super) async fn execute(
        &mut self,
        node: &MemberContext,
        slots: &BackupSlots,
        operation: BackupOperation,
    ) -> Result<Reply, BackupError> {
        match operation {
            BackupOperation::Prepare { volumes, wanted, begun_at } => {
                self.progress = Some(node.channels.volumes.begin_backup(volumes.keys(), begun_at));
                self.wanted = wanted;
                self.begun_at = begun_at;
                return self.prepare(node, volumes).await;
            }
            BackupOperation::RunCommand { container, command } => {
                self.enter(BackupPhase::Command);
                run_command(node, &container, command).await?;
            }
            BackupOperation::AwaitTurn => {
                self.enter(BackupPhase::Queued);
                self.slot = Some(slots.acquire().await);
            }
            BackupOperation::CreateCopies => return self.create_copies(node).await,
            BackupOperation::Pass { is_last } => self.pass(node, is_last).await?,
            BackupOperation::Upload => return self.upload(node).await,
            BackupOperation::Retract(ids) => forget(node, ids).await?,
            BackupOperation::Expire => {
                self.mounts.clear();
                let cluster = node.cluster();
                let expired = self.wanted.first().map(|id| {
                    History::new(&cluster, &self.snapshots).expired_volumes(&id.project, node.now())
                });
                forget(node, expired.unwrap_or_default()).await?;
            }
        }
        Ok(Reply::Done)
    }

    fn enter(&self, phase: BackupPhase) {
        self.progress.iter().for_each(|progress| progress.enter(phase));
    }

    async fn prepare(
        &mut self,
        node: &MemberContext,
        volumes: BTreeMap<VolumeId, Option<Timestamp>>,
    ) -> Result<Reply, BackupError> {
        for (id, stamp) in volumes {
            match storage::open(node, &id, stamp).await {
                Ok(mounted) => _ = self.mounts.insert(id, mounted),
                // No container has run with it yet.
                Err(VolumeError::NoData) if !self.wanted.contains(&id) => {}
                Err(source) => return Err(BackupError::Volume { id, source }),
            }
        }
        let (store, listed) = OpenStore::for_writing(node).await?;
        self.snapshots = listed.snapshots;
        self.position = store.position;
        Ok(Reply::Mounted(self.mounts.keys().cloned().collect()))
    }

    async fn create_copies(&mut self, node: &MemberContext) -> Result<Reply, BackupError> {
        self.enter(BackupPhase::Copying);
        let volumes = &*node.outside.drivers.volumes;
        for (id, mounted) in &self.mounts {
            let snapshot = volumes.prepare_snapshot(id).await.unwrap_or_else(|error| {
                warn!(volume = %id, error = error_chain(&error), "a backup copies files instead of taking a snapshot");
                None
            });
            if let Some(snapshot) = snapshot {
                self.copies.push(LocalCopy::Snapshot(snapshot, node.now()));
                continue;
            }

            let directory = volumes.snapshot_directory(id, &mounted.path).await;
            let directory = directory.map_err(|source| BackupError::Volume { id: id.clone(), source })?;
            self.copies
                .push(LocalCopy::of_files(mounted, directory, self.saved_at(&node.cluster(), id)).await?);
            self.file_copies.insert(id.clone());
        }
        Ok(Reply::FileCopies(self.file_copies.clone()))
    }

    /// Returns a time until which the store has a volume's files. After a failure all files are copied, because one that was
    /// left out may have caused it.
    fn saved_at(&self, cluster: &Cluster, id: &VolumeId) -> Option<Timestamp> {
        let has_failed = |id| cluster.volumes.get(id).is_some_and(|it| it.backups.failure.is_some());
        if self.mounts.keys().any(has_failed) {
            return None;
        }
        let history = History::new(cluster, &self.snapshots);
        let parent = history.latest(id).filter(|it| history.is_own(it))?;
        // A backup from before version 0.5 has no record. Its change times lack the inodes, so all files are read again.
        parent.volume()?.record.as_ref()?;
        Some(Timestamp(parent.at.0.saturating_sub(UNSAVED_MILLIS)))
    }

    async fn pass(&mut self, node: &MemberContext, is_last: bool) -> Result<(), BackupError> {
        let passes = try_join_all(self.copies.drain(..).map(|copy| copy.pass(node.now(), is_last)));
        let limit = node.timings.backup_pause_max;
        self.copies = if is_last {
            timeout(limit, passes).await.map_err(|_| BackupError::PauseTooLong {
                seconds: limit.as_secs(),
                remedy: pause_remedy(&node.cluster(), self.file_copies.first()),
            })??
        } else {
            passes.await?
        };
        Ok(())
    }

    async fn upload(&mut self, node: &MemberContext) -> Result<Reply, BackupError> {
        self.enter(BackupPhase::Uploading);
        require_all(node, &self.mounts).await?;
        let drivers = &node.outside.drivers;
        let cluster = node.cluster();
        let mut store = OpenStore::of(&cluster, &drivers.stores, &*drivers.seal)?;
        store.position = self.position;
        let copies = try_join_all(self.copies.drain(..).map(LocalCopy::finish)).await?;
        let history = History::new(&cluster, &self.snapshots);
        let source_of = |(index, (id, mounted)): (usize, (&VolumeId, &MountedVolume))| SaveSource {
            directory: copies.get(index).map_or_else(|| mounted.path.clone(), FinishedCopy::directory),
            subject: Subject::Volume(self.describe(&cluster, &history, id)),
            parent: history.latest(id).filter(|it| history.is_own(it)).map(|parent| parent.id.clone()),
            change_times: copies.get(index).and_then(FinishedCopy::change_times),
            left_out: copies.get(index).and_then(|copy| copy.left_out(mounted)),
            device: copies.get(index).and_then(FinishedCopy::device),
        };
        let sources = self.mounts.iter().enumerate().map(source_of).collect();
        let at = history.next_time(&self.mounts.keys().cloned().collect(), node.now());
        let bytes = self.progress.as_ref().map(|progress| Arc::clone(&progress.bytes)).unwrap_or_default();
        let explain = |error: StoreError| {
            copies
                .iter()
                .find_map(FinishedCopy::exceeded_capacity)
                .map_or(error.into(), BackupError::SnapshotFull)
        };
        let snapshots = store.save(at, sources, bytes).await.map_err(explain)?.snapshots;
        if copies.is_empty()
            && let Err(error) = require_all(node, &self.mounts).await
        {
            forget(node, snapshots.into_iter().map(|snapshot| snapshot.id).collect()).await?;
            return Err(error);
        }
        self.slot = None;
        self.enter(BackupPhase::Finishing);
        let saved = snapshots.iter().filter_map(|it| {
            Some((
                it.volume()?.id.clone(),
                SavedBackup {
                    id: it.id.clone(),
                    begun_at: it.at,
                    bytes: it.bytes,
                    pause: None,
                    interval_days: None,
                },
            ))
        });
        let reply = Reply::Saved(saved.collect());
        self.snapshots.extend(snapshots);
        Ok(reply)
    }

    fn describe(&self, cluster: &Cluster, history: &History<'_>, id: &VolumeId) -> SavedVolume {
        let volume = cluster.volumes.get(id);
        let owner = volume.and_then(|volume| volume.owner.clone());
        SavedVolume {
            id: id.clone(),
            size: volume.and_then(|volume| volume.size),
            created_at: volume.map(mill_fsm::volume::Volume::data_id),
            replica: owner.map(|it| ReplicaPath { service: it.service, slot: it.slot, path: it.path }),
            with: self.mounts.keys().filter(|other| *other != id).map(|other| other.name.clone()).collect(),
            is_companion: !self.wanted.contains(id),
            record: Some(history.record(id, self.begun_at)),
        }
    }
}

async fn forget(node: &MemberContext, ids: Vec<String>) -> Result<(), StoreError> {
    let drivers = &node.outside.drivers;
    OpenStore::of(&node.cluster(), &drivers.stores, &*drivers.seal)?.forget(ids).await;
    Ok(())
}

async fn run_command(
    node: &MemberContext,
    container: &ContainerName,
    command: String,
) -> Result<(), BackupError> {
    let drivers = &node.outside.drivers;
    let cluster = node.cluster();
    let argv = ["/bin/sh".to_owned(), "-c".to_owned(), command];
    let ended = drivers.containers.exec(container, &argv, node.timings.backup_command_deadline).await;
    let ended = ended.map_err(BackupError::Command)?;
    if ended.code == 0 {
        return Ok(());
    }
    // Every viewer sees the reason. The last line mostly has the cause, and no more is kept.
    let output = redactor_of(&cluster, &*drivers.seal, &container.alloc).last_line(&ended);
    Err(BackupError::CommandFailed { code: ended.code, output })
}

async fn require_all(
    node: &MemberContext,
    mounts: &BTreeMap<VolumeId, MountedVolume>,
) -> Result<(), BackupError> {
    for id in mounts.keys() {
        storage::require(node, id).await.map_err(|source| BackupError::Volume { id: id.clone(), source })?;
    }
    Ok(())
}
