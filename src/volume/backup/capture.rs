//! Saves volumes as they are at one instant, on any file system.
//!
//! Volumes without a writer are uploaded in place. Others are copied first: while they are written, then the last changes with
//! their writers paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_control::backups::pause_remedy;
use mill_fsm::Cluster;
use mill_fsm::backup::{BackupPause, SavedBackup};
use mill_fsm::level::BACKUP_PAUSES;
use mill_model::VolumeId;

use super::BackupError;
use crate::context::Context;
use crate::operation::{BackupOperation, Operation, Reply};
use crate::passes::LivePasses;
use crate::pause::{Outcome, PausedPass, StartWatch, writers};
use crate::runner::Next;

/// The writers aren't paused if the last pass took more than this percentage of the longest pause. It is above 100 because a pass
/// is faster when it has the disk to itself.
const HOPELESS_PASS_PERCENT: u32 = 150;

pub(super) type SavedVolumes = BTreeMap<VolumeId, SavedBackup>;

pub(super) struct Capture {
    volumes: BTreeSet<VolumeId>,
    method: Method,
    step: Step,
    /// Protects an upload in place.
    watch: StartWatch,
    /// The volumes whose files are copied, because they can't have a snapshot.
    file_copies: BTreeSet<VolumeId>,
    pause: Option<Duration>,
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
    LastPass(PausedPass),
    BeginWatch,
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
            (Method::InPlace, Step::BeginWatch)
        } else {
            (Method::LocalCopy, Step::CreateCopies)
        };
        let watch = StartWatch::new(volumes.clone());
        Self { volumes, method, step, watch, file_copies: BTreeSet::new(), pause: None }
    }

    pub(super) fn next(&mut self, context: &Context<'_>) -> Result<Next, BackupError> {
        if let Step::Copy(passes) = &mut self.step
            && !passes.begin_another(context)
        {
            let took = passes.last_duration();
            let limit = context.timings.backup_pause_max;
            if took > limit * HOPELESS_PASS_PERCENT / 100 {
                let remedy = pause_remedy(context.cluster, self.file_copies.first());
                return Err(BackupError::TooSlow { took, limit, remedy });
            }
            self.step = Step::LastPass(PausedPass::new(self.volumes.clone()));
        }
        Ok(Next::Run(Operation::Backup(match &self.step {
            Step::CreateCopies => BackupOperation::CreateCopies,
            Step::Copy(_) => BackupOperation::Pass { is_last: false },
            Step::LastPass(pass) => {
                return Ok(pass.next(context, Operation::Backup(BackupOperation::Pass { is_last: true })));
            }
            Step::BeginWatch | Step::CheckUpload(_) => return Ok(self.watch.next(context)),
            Step::Upload => BackupOperation::Upload,
            Step::Retract(saved) => {
                BackupOperation::Retract(saved.values().map(|it| it.id.clone()).collect())
            }
        })))
    }

    /// Returns the backups once they are complete.
    pub(super) fn finish(
        &mut self,
        context: &Context<'_>,
        reply: Reply,
    ) -> Result<Option<SavedVolumes>, BackupError> {
        let is_in_place = self.method == Method::InPlace;
        self.step = match (std::mem::replace(&mut self.step, Step::Upload), reply) {
            (Step::CreateCopies, Reply::FileCopies(volumes)) => {
                self.file_copies = volumes;
                Step::Copy(LivePasses::default())
            }
            (step @ Step::Copy(_), _) => step,
            (Step::LastPass(mut pass), reply) => match pass.finish(context, reply) {
                None => Step::LastPass(pass),
                Some(Outcome::Intact) => {
                    self.pause = Some(pass.pause());
                    Step::Upload
                }
                Some(Outcome::Disturbed) => return Err(BackupError::Disturbed),
            },
            (Step::BeginWatch, reply) if !self.watch.finish(context, &reply) => Step::BeginWatch,
            (Step::BeginWatch, _) if writers(context.cluster, &self.volumes).is_empty() => Step::Upload,
            (Step::BeginWatch, _) => {
                self.method = Method::LocalCopy;
                Step::CreateCopies
            }
            (Step::Upload, Reply::Saved(saved)) if is_in_place => Step::CheckUpload(saved),
            (Step::Upload, Reply::Saved(mut saved)) => {
                self.record_pause(context.cluster, &mut saved);
                return Ok(Some(saved));
            }
            (Step::CheckUpload(saved), reply) if self.watch.is_quiet(&reply) => return Ok(Some(saved)),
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

    fn record_pause(&self, cluster: &Cluster, saved: &mut SavedVolumes) {
        let Some(pause) = self.pause else { return };
        if cluster.level < BACKUP_PAUSES {
            return;
        }

        let milliseconds = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
        for (id, backup) in saved {
            backup.pause = Some(BackupPause { milliseconds, copied_files: self.file_copies.contains(id) });
        }
    }
}

#[cfg(test)]
mod tests {
    use mill_model::{NodeId, Timestamp, Timings};

    use super::*;

    /// Returns what follows live passes that each take so many seconds.
    fn after_passes_of(seconds: u64) -> Result<Next, BackupError> {
        let cluster = Cluster::default();
        let mut context = Context {
            cluster: &cluster,
            node: NodeId(1),
            now: Timestamp(0),
            uptime: Duration::ZERO,
            timings: &Timings::default(),
            is_sealed: false,
            disks: &BTreeMap::new(),
        };
        let mut capture = Capture::new(&cluster, ["shop/data".parse().unwrap()].into());
        capture.step = Step::Copy(LivePasses::default());
        loop {
            let next = capture.next(&context)?;
            if !matches!(capture.step, Step::Copy(_)) {
                return Ok(next);
            }
            context.uptime += Duration::from_secs(seconds);
        }
    }

    #[test]
    fn writers_are_not_paused_if_the_last_pass_was_far_longer_than_a_pause_may_be() {
        assert!(matches!(after_passes_of(25), Ok(Next::Run(Operation::Writers(_)))));
        assert!(matches!(after_passes_of(31), Err(BackupError::TooSlow { .. })));
    }
}
