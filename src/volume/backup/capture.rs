//! Saves volumes as they are at one instant, on any file system.
//!
//! Volumes without a writer are uploaded in place. Others are copied first: while they are written, then the last changes with
//! their writers paused.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::backup::SavedBackup;
use mill_model::VolumeId;

use super::BackupError;
use crate::context::Context;
use crate::operation::{BackupOperation, Operation, Reply};
use crate::passes::LivePasses;
use crate::pause::{Outcome, PausedPass, StartWatch, writers};
use crate::runner::Next;

pub(super) type SavedVolumes = BTreeMap<VolumeId, SavedBackup>;

pub(super) struct Capture {
    volumes: BTreeSet<VolumeId>,
    method: Method,
    step: Step,
    /// Protects an upload in place.
    watch: StartWatch,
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
        Self { watch: StartWatch::new(volumes.clone()), volumes, method, step }
    }

    pub(super) fn next(&mut self, context: &Context<'_>) -> Next {
        if let Step::Copy(passes) = &mut self.step
            && !passes.begin_another(context)
        {
            self.step = Step::LastPass(PausedPass::new(self.volumes.clone()));
        }
        Next::Run(Operation::Backup(match &self.step {
            Step::CreateCopies => BackupOperation::CreateCopies,
            Step::Copy(_) => BackupOperation::Pass { is_last: false },
            Step::LastPass(pass) => {
                return pass.next(context, Operation::Backup(BackupOperation::Pass { is_last: true }));
            }
            Step::BeginWatch | Step::CheckUpload(_) => return self.watch.next(context),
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
            (Step::LastPass(mut pass), reply) => match pass.finish(context, reply) {
                None => Step::LastPass(pass),
                Some(Outcome::Intact) => Step::Upload,
                Some(Outcome::Disturbed) => return Err(BackupError::Disturbed),
            },
            (Step::BeginWatch, reply) if !self.watch.finish(context, &reply) => Step::BeginWatch,
            (Step::BeginWatch, _) if writers(context.cluster, &self.volumes).is_empty() => Step::Upload,
            (Step::BeginWatch, _) => {
                self.method = Method::LocalCopy;
                Step::CreateCopies
            }
            (Step::Upload, Reply::Saved(saved)) if is_in_place => Step::CheckUpload(saved),
            (Step::Upload, Reply::Saved(saved)) => return Ok(Some(saved)),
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
}
