//! Saves volumes as they are at one instant, on any file system.
//!
//! Volumes without a writer are uploaded in place. Others are copied first: while they are written, then the last changes with
//! their writers paused. A database opens such a copy as it does its files after a power loss.
//!
//! # Why
//! The state doesn't show a container at once, and one may start and end between two listings. So the node counts the writers
//! that it starts with the volumes, and data counts only if that number hasn't changed while it was read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::backup::SavedBackup;
use mill_model::{AllocId, ContainerName, VolumeId};

use super::BackupError;
use crate::context::Context;
use crate::operation::{BackupOperation, Operation, Reply};
use crate::passes::LivePasses;
use crate::runner::Next;

pub(super) type SavedVolumes = BTreeMap<VolumeId, SavedBackup>;

pub(super) struct Capture {
    volumes: BTreeSet<VolumeId>,
    method: Method,
    step: Step,
    /// The number of container starts before the data was read.
    starts: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// The config says `pause=#false`.
    Unprotected,
    InPlace,
    LocalCopy,
}

enum Step {
    CreateCopies,
    Copy(LivePasses),
    /// Holds the uptime from which it is tried.
    CountStarts(Duration),
    /// After this, the state has the alloc of each container that was counted.
    CatchUp,
    ListWriters,
    Freeze(Vec<ContainerName>),
    LastPass,
    Thaw,
    CheckCopies,
    Upload,
    CheckUpload(SavedVolumes),
    /// Removes backups that may be torn. A restore would take them for the latest.
    Retract(SavedVolumes),
}

impl Capture {
    pub(super) fn new(cluster: &Cluster, volumes: BTreeSet<VolumeId>) -> Self {
        let forbids_pause = |id| cluster.backup_policy(id).is_some_and(|(_, policy)| !policy.pause);
        let (method, step) = if volumes.iter().any(forbids_pause) {
            (Method::Unprotected, Step::Upload)
        } else if writers(cluster, &volumes).is_empty() {
            (Method::InPlace, Step::CountStarts(Duration::ZERO))
        } else {
            (Method::LocalCopy, Step::CreateCopies)
        };
        Self { volumes, method, step, starts: None }
    }

    pub(super) fn next(&mut self, context: &Context<'_>) -> Next {
        if let Step::Copy(passes) = &mut self.step
            && !passes.begin_another(context)
        {
            self.step = Step::CountStarts(Duration::ZERO);
        }
        Next::Run(Operation::Backup(match &self.step {
            Step::CreateCopies => BackupOperation::CreateCopies,
            Step::Copy(_) => BackupOperation::Pass { is_last: false },
            Step::CountStarts(from) if context.uptime < *from => {
                return Next::WaitUntil("waiting for a container to start", *from);
            }
            Step::CountStarts(_) | Step::CheckCopies | Step::CheckUpload(_) => BackupOperation::CountStarts,
            Step::CatchUp => return Next::Run(Operation::CatchUp),
            Step::ListWriters => BackupOperation::ListRunning(writers(context.cluster, &self.volumes)),
            Step::Freeze(containers) => BackupOperation::Freeze(containers.clone()),
            Step::LastPass => BackupOperation::Pass { is_last: true },
            Step::Thaw => BackupOperation::Thaw,
            Step::Upload => BackupOperation::Upload,
            Step::Retract(saved) => {
                BackupOperation::Retract(saved.values().map(|it| it.id.clone()).collect())
            }
        }))
    }

    /// Returns the backups once they are complete.
    pub(super) fn finish(
        &mut self,
        context: &Context<'_>,
        reply: Reply,
    ) -> Result<Option<SavedVolumes>, BackupError> {
        let is_in_place = self.method == Method::InPlace;
        self.step = match (std::mem::replace(&mut self.step, Step::Upload), reply) {
            (Step::CreateCopies, _) => Step::Copy(LivePasses::default()),
            (step @ Step::Copy(_), _) => step,
            (Step::CountStarts(_), Reply::Starts(starts @ Some(_))) => {
                self.starts = starts;
                Step::CatchUp
            }
            (Step::CountStarts(_), _) => Step::CountStarts(context.uptime + context.timings.readiness_look),
            (Step::CatchUp, _) if !is_in_place => Step::ListWriters,
            (Step::CatchUp, _) if writers(context.cluster, &self.volumes).is_empty() => Step::Upload,
            (Step::CatchUp, _) => {
                self.method = Method::LocalCopy;
                Step::CreateCopies
            }
            (Step::ListWriters, Reply::Containers(running)) => Step::Freeze(running),
            (Step::Freeze(_), _) => Step::LastPass,
            (Step::LastPass, _) => Step::Thaw,
            (Step::Thaw, Reply::Found(true)) => Step::CheckCopies,
            (Step::CheckCopies, Reply::Starts(starts)) if starts == self.starts => Step::Upload,
            (Step::Upload, Reply::Saved(saved)) if is_in_place => Step::CheckUpload(saved),
            (Step::Upload, Reply::Saved(saved)) => return Ok(Some(saved)),
            (Step::CheckUpload(saved), Reply::Starts(starts)) if starts == self.starts => {
                return Ok(Some(saved));
            }
            (Step::CheckUpload(saved), _) => Step::Retract(saved),
            _ => return Err(BackupError::Disturbed),
        };
        Ok(None)
    }

    /// Returns true if the running upload is useless, because a writer is about to start.
    pub(super) fn is_disturbed(&self, cluster: &Cluster) -> bool {
        self.method == Method::InPlace
            && matches!(self.step, Step::Upload)
            && !writers(cluster, &self.volumes).is_empty()
    }
}

/// Returns the allocs that may write to one of the volumes.
fn writers(cluster: &Cluster, volumes: &BTreeSet<VolumeId>) -> BTreeSet<AllocId> {
    let users = volumes.iter().flat_map(|id| cluster.data_users(id));
    users.filter(|(_, may_write)| *may_write).map(|(alloc, _)| alloc.id.clone()).collect()
}
