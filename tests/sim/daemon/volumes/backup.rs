//! Executes the steps of a backup.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::backup::SavedBackup;
use mill_model::{Bytes, Timestamp, VolumeId};
use mill_volume::{BackupOperation, ErrorKind, Reply};

use super::{Progress, RunningOperation};
use crate::environment::storage::{Content, Stamp};
use crate::world::data::StoredBackup;
use crate::world::{SimResult, World};

/// The resources of one backup.
#[derive(Default)]
pub(super) struct Backup {
    /// The stamp of each volume, and its data when the backup began.
    mounts: BTreeMap<VolumeId, (Stamp, Content)>,
    copies: Option<Vec<Content>>,
}

impl World {
    pub(super) fn back_up(
        &mut self,
        running: &mut RunningOperation,
        operation: BackupOperation,
    ) -> SimResult<Progress> {
        let mut backup = std::mem::take(&mut self.resources(&running.worker)?.backup);
        let done = Progress::reply(Reply::Done);
        let progress = match operation {
            _ if self.fails_by_chance() => Progress::failed(ErrorKind::Failed, "a step of the backup fails"),
            BackupOperation::Prepare { volumes, wanted, .. } => {
                self.prepare_backup(&mut backup, volumes, &wanted)
            }
            BackupOperation::RunCommand { .. }
            | BackupOperation::AwaitTurn
            | BackupOperation::Retract(_)
            | BackupOperation::Expire => done,
            BackupOperation::CreateCopies => {
                Progress::reply(Reply::FileCopies(backup.mounts.keys().cloned().collect()))
            }
            BackupOperation::Pass { .. } => match self.read_volumes(running, &backup) {
                Ok(read) => {
                    backup.copies = Some(read);
                    done
                }
                Err(progress) => progress,
            },
            BackupOperation::Upload => {
                match backup.copies.clone().map_or_else(|| self.read_volumes(running, &backup), Ok) {
                    Ok(read) => Progress::reply(self.store_backup(&backup, read)),
                    Err(progress) => progress,
                }
            }
        };
        self.resources(&running.worker)?.backup = backup;
        Ok(progress)
    }

    fn prepare_backup(
        &mut self,
        backup: &mut Backup,
        volumes: BTreeMap<VolumeId, Stamp>,
        wanted: &BTreeSet<VolumeId>,
    ) -> Progress {
        for (id, stamp) in volumes {
            match self.files(&id).and_then(|files| files.open(stamp).then(|| files.content(stamp))?) {
                Some(content) => _ = backup.mounts.insert(id, (stamp, content)),
                None if wanted.contains(&id) => {
                    return Progress::failed(ErrorKind::Failed, "the node has no data");
                }
                None => {}
            }
        }
        Progress::reply(Reply::Mounted(backup.mounts.keys().cloned().collect()))
    }

    fn read_volumes(
        &mut self,
        running: &mut RunningOperation,
        backup: &Backup,
    ) -> Result<Vec<Content>, Progress> {
        let now: Option<Vec<Content>> =
            backup.mounts.iter().map(|(id, (stamp, _))| self.files(id)?.content(*stamp)).collect();
        self.read_slowly(
            running,
            now.ok_or_else(|| Progress::failed(ErrorKind::Failed, "a volume can't be read"))?,
        )
    }

    fn store_backup(&mut self, backup: &Backup, read: Vec<Content>) -> Reply {
        let id = self.number().to_string();
        let saved = SavedBackup {
            id: id.clone(),
            begun_at: Timestamp(0),
            bytes: Bytes(1),
            pause: None,
            interval_days: None,
        };
        let stored = StoredBackup {
            volumes: backup.mounts.keys().cloned().zip(read).collect(),
            at_least: backup.mounts.iter().map(|(id, (_, content))| (id.clone(), *content)).collect(),
        };
        self.volumes.backups.insert(id, stored);
        Reply::Saved(backup.mounts.keys().map(|id| (id.clone(), saved.clone())).collect())
    }
}
