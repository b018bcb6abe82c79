//! Executes the steps of a backup.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::backup::SavedBackup;
use mill_model::{AllocId, Bytes, ContainerName, Timestamp, VolumeId};
use mill_volume::{BackupOperation, ErrorKind, Reply};

use super::{Progress, RunningOperation};
use crate::daemon::ops::Key;
use crate::environment::storage::{Content, Stamp};
use crate::environment::{Name, Runtime};
use crate::world::data::{SkippedStep, StoredBackup};
use crate::world::{SimResult, World};

/// The resources of one backup.
#[derive(Default)]
pub(super) struct Backup {
    /// The stamp of each volume, and its data when the backup began.
    mounts: BTreeMap<VolumeId, (Stamp, Content)>,
    copies: Option<Vec<Content>>,
    paused: Vec<Name>,
}

impl Backup {
    /// Returns true if all of them were still paused.
    pub(super) fn resume_containers(&mut self, runtime: &mut Runtime) -> bool {
        let mut were_paused = true;
        for name in self.paused.drain(..) {
            were_paused &=
                runtime.containers.get_mut(&name).is_some_and(|it| std::mem::take(&mut it.is_paused));
        }
        were_paused
    }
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
            | BackupOperation::CreateCopies
            | BackupOperation::Retract(_)
            | BackupOperation::Expire => done,
            BackupOperation::Pass { .. } => match self.read_volumes(running, &backup) {
                Ok(read) => {
                    backup.copies = Some(read);
                    done
                }
                Err(progress) => progress,
            },
            BackupOperation::CountStarts => {
                Progress::reply(Reply::Starts(backup.mounts.keys().map(|id| self.writer_starts(id)).sum()))
            }
            BackupOperation::ListRunning(allocs) => {
                Progress::reply(Reply::Containers(self.list_running(&allocs)))
            }
            BackupOperation::Freeze(_) if self.volumes.skipped == Some(SkippedStep::Pause) => done,
            BackupOperation::Freeze(names) => {
                backup.paused = names.into_iter().map(|name| (name.alloc, name.incarnation)).collect();
                let containers = self.here.runtime.containers.iter_mut();
                containers
                    .filter(|(name, _)| backup.paused.contains(name))
                    .for_each(|(_, it)| it.is_paused = true);
                done
            }
            BackupOperation::Thaw => {
                Progress::reply(Reply::Found(backup.resume_containers(&mut self.here.runtime)))
            }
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

    /// Listing a container resumes it.
    fn list_running(&mut self, allocs: &BTreeSet<AllocId>) -> Vec<ContainerName> {
        let mut running = vec![];
        for ((alloc, incarnation), container) in &mut self.here.runtime.containers {
            if allocs.contains(alloc) && container.is_running() {
                container.is_paused = false;
                running.push(ContainerName { alloc: alloc.clone(), incarnation: *incarnation });
            }
        }
        running
    }

    fn writer_starts(&self, id: &VolumeId) -> Option<u64> {
        let mut starting =
            self.here.daemon.as_ref()?.agent.actors.values().filter(|it| it.tasks.contains_key(&Key::Start));
        let is_pending =
            starting.any(|actor| self.bindings(actor.life.assignment()).iter().any(|it| it.id == *id));
        (!is_pending).then(|| self.here.writer_starts.get(id).copied().unwrap_or_default())
    }

    fn store_backup(&mut self, backup: &Backup, read: Vec<Content>) -> Reply {
        let id = self.number().to_string();
        let saved = SavedBackup { id: id.clone(), begun_at: Timestamp(0), bytes: Bytes(1) };
        let stored = StoredBackup {
            volumes: backup.mounts.keys().cloned().zip(read).collect(),
            at_least: backup.mounts.iter().map(|(id, (_, content))| (id.clone(), *content)).collect(),
        };
        self.volumes.backups.insert(id, stored);
        Reply::Saved(backup.mounts.keys().map(|id| (id.clone(), saved.clone())).collect())
    }
}
