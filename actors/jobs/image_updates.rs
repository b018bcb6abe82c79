//! Checks the tags of services with `auto-update`, and deploys newer images, where this node leads (see [`mill_control::image_updates`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_control::image_updates::{UpdateEffect, UpdateRefusal, WatchedTag, watched_tags};
use mill_control::rehearsal::RehearsedDeploy;
use mill_drivers::error_chain;
use mill_drivers::images::{ImageConfig, PullError};
use mill_fsm::image_update::{ImageCheck, NewerImage, UpdateStage};
use mill_fsm::rehearsal::Cause;
use mill_fsm::{Cluster, Command, DataCommand, DataRefusal, DeployKind, Rejected};
use mill_model::limits::{PROBLEM_CHARS_MAX, VOLUME_REASON_CHARS_MAX};
use mill_model::text::cut;
use mill_model::{Digest, Failure, ImageRef, ServiceSpec, Timestamp};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;
use crate::raft::{CommitError, ProposeError};
use crate::rehearsal::{BeginError, begin_unattended};

/// Interval between two looks at the schedules and the backups. It adds to the writes that the backup before a deploy lacks.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a registry that is down or busy isn't asked for other tags.
const REGISTRY_PAUSE_MIN: Duration = Duration::from_mins(1);

/// Longest `Retry-After` that is honoured, so that a wrong one doesn't end the checks.
const REGISTRY_PAUSE_MAX: Duration = Duration::from_hours(24);

pub(super) struct ImageUpdates {
    context: JobContext,
    /// The end of each pause. Its cause isn't kept, because that names an image which may be another project's.
    paused_registries: BTreeMap<String, Instant>,
}

/// The digests of one run, so that projects with the same tag share a request.
type Digests = BTreeMap<ImageRef, Result<Digest, Failure>>;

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
            if watched_tags(&cluster).iter().any(|watched| watched.next_effect(&cluster, now).is_some()) {
                return cluster;
            }
        }
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        self.paused_registries.retain(|_, until| *until > Instant::now());
        let now = self.now();
        let mut checks = vec![];
        // Registries may be slow, and the other effects need a recent state.
        for watched in watched_tags(&cluster) {
            match watched.next_effect(&cluster, now) {
                Some(UpdateEffect::Check) => checks.push(watched),
                Some(effect) => self.execute(&cluster, &watched, effect).await?,
                None => {}
            }
        }

        let mut digests = Digests::new();
        for watched in &checks {
            let mut check = ImageCheck { at: now, ..ImageCheck::default() };
            match self.find_newer(watched, &mut digests).await {
                Ok(newer) => check.newer = newer,
                Err(failure) => {
                    check.failure = Some(cut(failure.to_string(), PROBLEM_CHARS_MAX));
                    check.newer = watched.newer().cloned();
                }
            }
            self.record(watched, check).await?;
        }
        Ok(format!("last run at {now}"))
    }
}

impl ImageUpdates {
    pub(super) const fn new(context: JobContext) -> Self {
        Self { context, paused_registries: BTreeMap::new() }
    }

    fn now(&self) -> Timestamp {
        self.context.node.now().max(self.context.node.cluster().time)
    }

    async fn find_newer(
        &mut self,
        watched: &WatchedTag<'_>,
        digests: &mut Digests,
    ) -> Result<Option<NewerImage>, Failure> {
        let images = Arc::clone(&self.context.node.outside.drivers.images);
        let tag = &watched.tag;
        let resolved = match digests.get(tag) {
            Some(known) => known.clone(),
            None => self.ask_registry(tag, images.resolve(tag)).await,
        };
        digests.insert(tag.clone(), resolved.clone());
        let to = resolved?;
        let outdated: Vec<&ServiceSpec> = watched.outdated(&to).collect();
        let Some(from) = outdated.first().and_then(|spec| spec.container.image.digest.clone()) else {
            return Ok(None);
        };
        if !watched.asks_for_deploys() {
            return Ok(Some(NewerImage { from, to, stage: UpdateStage::Reported }));
        }

        let new = self.ask_registry(tag, images.config(&tag.pinned(to.clone()))).await?;
        for spec in outdated {
            let old = self.ask_registry(tag, images.config(&spec.container.image)).await?;
            if let Some(setting) = changed_setting(spec, &old, &new) {
                return Ok(Some(NewerImage {
                    from,
                    to,
                    stage: UpdateRefusal::OtherSettings(setting).into(),
                }));
            }
        }
        Ok(Some(NewerImage { from, to, stage: UpdateStage::Waiting }))
    }

    async fn ask_registry<T>(
        &mut self,
        image: &ImageRef,
        request: impl Future<Output = Result<T, PullError>>,
    ) -> Result<T, Failure> {
        if self.paused_registries.contains_key(&image.registry) {
            let detail = format!("{} was down or limited requests at an earlier check", image.registry);
            return Err(Failure::PullFailed { detail });
        }
        let (cause, pause) = match timeout(self.context.node.timings.resolve_deadline, request).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) if error.is_permanent() => return Err(Failure::from(&error)),
            Ok(Err(error @ PullError::RateLimited { retry_after: Some(pause), .. })) => {
                (Failure::from(&error), pause)
            }
            Ok(Err(error)) => (Failure::from(&error), REGISTRY_PAUSE_MIN),
            Err(_) => {
                (Failure::PullFailed { detail: "its registry gave no answer".to_owned() }, REGISTRY_PAUSE_MIN)
            }
        };
        let until = Instant::now() + pause.clamp(REGISTRY_PAUSE_MIN, REGISTRY_PAUSE_MAX);
        self.paused_registries.insert(image.registry.clone(), until);
        Err(cause)
    }

    async fn execute(
        &self,
        cluster: &Cluster,
        watched: &WatchedTag<'_>,
        effect: UpdateEffect,
    ) -> Result<(), JobError> {
        let (commands, stage) = match effect {
            UpdateEffect::Check => return Ok(()),
            UpdateEffect::Record(stage) => (vec![], Some(stage)),
            UpdateEffect::Rehearse(image) => match self.rehearse(cluster, watched, image).await {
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
                info!(project = %watched.project.name, image = %watched.tag, "deploying a newer image");
                (
                    vec![Command::DeployNewerImage(
                        watched.project.name.clone(),
                        watched.tag.clone(),
                        backups,
                    )],
                    None,
                )
            }
        };
        for command in commands {
            match self.context.log.propose(command).await {
                Ok(_) => {}
                // Another deploy came first, such as that of the project's other tag. The update waits for its end.
                Err(CommitError::Refused(ProposeError::Rejected(
                    Rejected::DeployUnderWay(_) | Rejected::Data(DataRefusal::CopyExists(_)),
                ))) => {
                    return Ok(());
                }
                Err(error) if error.is_rejection() => {
                    let reason = cut(error_chain(&error), PROBLEM_CHARS_MAX);
                    return self.record_stage(watched, UpdateStage::Refused(reason)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        match stage {
            Some(stage) => self.record_stage(watched, stage).await,
            None => Ok(()),
        }
    }

    async fn rehearse(
        &self,
        cluster: &Cluster,
        watched: &WatchedTag<'_>,
        image: ImageRef,
    ) -> Result<Command, BeginError> {
        let (target, kept) = watched.project.with_image(&image);
        let deploy = RehearsedDeploy {
            cause: Cause::Update(image),
            target: Arc::new(target),
            kind: DeployKind::Deploy,
            kept,
        };
        begin_unattended(&self.context.node, cluster, &deploy).await
    }

    async fn record_stage(&self, watched: &WatchedTag<'_>, stage: UpdateStage) -> Result<(), JobError> {
        let mut check = watched.last_check().cloned().unwrap_or_default();
        check.newer = check.newer.map(|newer| NewerImage { stage, ..newer });
        self.record(watched, check).await
    }

    async fn record(&self, watched: &WatchedTag<'_>, check: ImageCheck) -> Result<(), JobError> {
        let command =
            Command::RecordImageCheck(watched.project.name.clone(), watched.tag.clone(), Box::new(check));
        self.context.log.propose(command).await?;
        Ok(())
    }
}

/// Names a setting that a deploy takes from the image, and in which the new image differs. Only the project's files say what follows from it.
fn changed_setting(spec: &ServiceSpec, old: &ImageConfig, new: &ImageConfig) -> Option<&'static str> {
    let probe = |image: &ImageConfig| image.health().map(|health| health.probe);
    let has_image_probe = spec.health.as_ref().is_some_and(|own| Some(&own.probe) == probe(old).as_ref());
    let has_image_port = spec.container.ports.iter().any(|port| Some(port.number) == old.main_port());

    if old.unmounted_volumes(&spec.container) != new.unmounted_volumes(&spec.container) {
        Some("VOLUME")
    } else if has_image_probe && probe(old) != probe(new) {
        Some("HEALTHCHECK")
    } else if has_image_port && old.main_port() != new.main_port() {
        Some("EXPOSE")
    } else {
        None
    }
}
