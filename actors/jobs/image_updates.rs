//! Checks the tags of services with `auto-update`, and deploys newer images, where this node leads (see [`mill_control::image_updates`]).

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use mill_control::image_updates::{
    Update, UpdateEffect, UpdateRefusal, WatchedTag, pending_updates, watched_tags,
};
use mill_control::rehearsal::RehearsedDeploy;
use mill_drivers_system::error_chain;
use mill_fsm::image_update::{AUTHOR, ImageCheck, NewerImage, UpdateStage};
use mill_fsm::level::PROJECT_UPDATES;
use mill_fsm::rehearsal::Cause;
use mill_fsm::{Author, Cluster, Command, DataCommand, DataRefusal, DeployKind, Rejected};
use mill_model::limits::{PROBLEM_CHARS_MAX, VOLUME_REASON_CHARS_MAX};
use mill_model::text::cut;
use mill_model::{Digest, ImageRef, Timestamp};
use tokio::time::sleep;
use tracing::info;

use super::image_checks::ImageChecker;
use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;
use crate::raft::{CommitError, ProposeError};
use crate::rehearsal::{BeginError, begin_unattended};

/// Interval between two looks at the schedules and the backups. It adds to the writes that the backup before a deploy lacks.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ImageUpdates {
    context: JobContext,
    checker: ImageChecker,
}

impl Job for ImageUpdates {
    type Work = Arc<Cluster>;

    async fn next(&mut self) -> Arc<Cluster> {
        let node = &self.context.node;
        loop {
            sleep(LOOK_INTERVAL).await;
            // The registries' logins are encrypted.
            let responsible =
                || Some(node.cluster()).filter(|it| node.leads_with_keys(it) && !watched_tags(it).is_empty());
            let cluster = node.until_some(responsible).await;
            let now = self.now();
            if watched_tags(&cluster).iter().any(|watched| watched.is_check_due(now))
                || pending_updates(&cluster).iter().any(|update| update.next_effect(&cluster, now).is_some())
            {
                return cluster;
            }
        }
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        let now = self.now();
        // Registries may be slow, and the updates need a recent state.
        for update in pending_updates(&cluster) {
            if let Some(effect) = update.next_effect(&cluster, now) {
                self.execute(&cluster, &update, effect).await?;
            }
        }

        self.checker.begin_round();
        let tags = watched_tags(&cluster);
        for watched in tags.iter().filter(|watched| watched.is_check_due(now)) {
            let mut check = ImageCheck { at: now, ..ImageCheck::default() };
            match self.checker.find_newer(&cluster, watched).await {
                Ok(newer) => check.newer = newer,
                Err(failure) => {
                    check.failure = Some(cut(failure.to_string(), PROBLEM_CHARS_MAX));
                    check.newer = watched.newer().cloned();
                }
            }
            if check.newer.as_ref().is_some_and(|newer| newer.stage == UpdateStage::Waiting) {
                for other in tags.iter().filter(|other| other.project.name == watched.project.name) {
                    self.refresh(&cluster, other, now).await?;
                }
            }
            self.record(watched, check).await?;
        }
        Ok(format!("last run at {now}"))
    }
}

impl ImageUpdates {
    pub(super) fn new(context: JobContext) -> Self {
        let images = Arc::clone(&context.node.outside.drivers.images);
        let checker = ImageChecker::new(images, context.node.timings.resolve_deadline);
        Self { context, checker }
    }

    fn now(&self) -> Timestamp {
        self.context.node.now().max(self.context.node.cluster().time)
    }

    /// Checks a waiting tag again before another one joins its update. Otherwise the two could be of different releases.
    async fn refresh(
        &mut self,
        cluster: &Cluster,
        watched: &WatchedTag<'_>,
        now: Timestamp,
    ) -> Result<(), JobError> {
        let Some(pending) = watched.pending() else { return Ok(()) };
        let check = match self.checker.find_newer(cluster, watched).await {
            Ok(Some(newer)) if newer.to == pending.to && newer.task_images == pending.task_images => {
                return Ok(());
            }
            Ok(newer) => ImageCheck { at: now, newer, ..ImageCheck::default() },
            Err(failure) => {
                let failure = Some(cut(failure.to_string(), PROBLEM_CHARS_MAX));
                ImageCheck { at: now, failure, ..ImageCheck::default() }
            }
        };
        self.record(watched, check).await
    }

    async fn execute(
        &self,
        cluster: &Cluster,
        update: &Update<'_>,
        effect: UpdateEffect,
    ) -> Result<(), JobError> {
        let (commands, stage) = match effect {
            UpdateEffect::RecordFor(tag, stage) => {
                let watched = update.tags.iter().find(|watched| watched.tag == tag);
                return self.record_stage(watched.map(slice::from_ref).unwrap_or_default(), stage).await;
            }
            UpdateEffect::Record(stage) => (vec![], Some(stage)),
            UpdateEffect::Rehearse(cause) => match self.rehearse(cluster, update, cause).await {
                Ok(command) => (vec![command], None),
                Err(error) => {
                    let reason = cut(error_chain(&error), VOLUME_REASON_CHARS_MAX);
                    (vec![], Some(UpdateRefusal::Rehearsal(reason).into()))
                }
            },
            UpdateEffect::BackUp(volumes) => {
                let requests = volumes.into_iter().map(|id| DataCommand::RequestBackup(id).into());
                (requests.collect(), Some(UpdateStage::BackingUp { since: cluster.time }))
            }
            UpdateEffect::Deploy(backups) => {
                info!(project = %update.project.name, "deploying newer images");
                let tags = update.tags.iter().map(|watched| watched.tag.clone()).collect();
                let deploy = Command::DeployNewerImage(update.project.name.clone(), tags, backups);
                (vec![self.audited(update, deploy)], None)
            }
        };
        for command in commands {
            match self.context.log.propose(command).await {
                Ok(_) => {}
                // Another deploy came first. The update waits for its end.
                Err(CommitError::Refused(ProposeError::Rejected(
                    Rejected::DeployUnderWay(_) | Rejected::Data(DataRefusal::CopyExists(_)),
                ))) => {
                    return Ok(());
                }
                Err(error) if error.is_rejection() => {
                    let reason = cut(error_chain(&error), PROBLEM_CHARS_MAX);
                    return self.record_stage(&update.tags, UpdateStage::Refused(reason)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        match stage {
            Some(stage) => self.record_stage(&update.tags, stage).await,
            None => Ok(()),
        }
    }

    fn audited(&self, update: &Update<'_>, command: Command) -> Command {
        let describe = |image: &ImageRef| {
            format!("{} ({:.12})", image.unpinned(), image.digest.as_ref().map_or("", Digest::hex))
        };
        let images: Vec<String> = update.images().iter().map(describe).collect();
        let author = Author {
            token: AUTHOR.to_owned(),
            from: self.context.node.identity.name.to_string(),
            what: format!("update {} to {}", update.project.name, images.join(", ")),
        };
        Command::Audited { author, once: None, command: Box::new(command) }
    }

    async fn rehearse(
        &self,
        cluster: &Cluster,
        update: &Update<'_>,
        cause: Cause,
    ) -> Result<Command, BeginError> {
        let (target, mut kept) = update.project.with_images(&update.images());
        kept.extend(update.project.stopped_services().cloned());
        let deploy = RehearsedDeploy { cause, target: Arc::new(target), kind: DeployKind::Deploy, kept };
        begin_unattended(&self.context.node, cluster, &deploy).await
    }

    async fn record_stage(&self, tags: &[WatchedTag<'_>], stage: UpdateStage) -> Result<(), JobError> {
        for watched in tags {
            let mut check = watched.last_check().cloned().unwrap_or_default();
            check.newer = check.newer.map(|newer| NewerImage { stage: stage.clone(), ..newer });
            self.record(watched, check).await?;
        }
        Ok(())
    }

    async fn record(&self, watched: &WatchedTag<'_>, mut check: ImageCheck) -> Result<(), JobError> {
        if let Some(newer) = &mut check.newer
            && let UpdateStage::Suspect(reason) = &newer.stage
            && self.context.node.cluster().level < PROJECT_UPDATES
        {
            newer.stage = UpdateStage::Refused(reason.clone());
        }
        let command =
            Command::RecordImageCheck(watched.project.name.clone(), watched.tag.clone(), Box::new(check));
        self.context.log.propose(command).await?;
        Ok(())
    }
}
