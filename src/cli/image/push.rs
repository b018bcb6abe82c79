//! Sends an image to the cluster, and waits for its second copy.

use std::cmp::Reverse;
use std::time::Duration;

use mill_api::images::{BlobPosition, Images, MissingBlob, PushRequest};
use mill_api::{Api, ClientError};
use mill_local::image::LocalImage;
use mill_model::limits::API_REQUEST_BYTES_MAX;
use mill_model::{Digest, ImageRef, Timings, Workload};
use tokio::time::{Instant, sleep};

use super::steps::Steps;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, transfer};

/// Bytes of the first request. At 100 kbit/s it still arrives within the time that a node waits for a body.
const PART_BYTES_MIN: u64 = 256 << 10;

/// Requests grow while they take less than this, so that a fast line isn't idle between them.
const PART_TIME: Duration = Duration::from_secs(2);

/// Attempts in a row that get no further before the push fails. With their pauses they outlast the restart of a daemon.
const ATTEMPTS_MAX: u32 = 8;

/// The slowest copy between nodes that is waited for, in bytes a second, and the interval at which it is asked for.
const COPY_RATE_MIN: u64 = 5 << 20;
const COPY_POLL: Duration = Duration::from_millis(100);

/// An image and the name that it gets.
pub(crate) struct Upload<'a> {
    pub(crate) image: &'a LocalImage,
    pub(crate) repository: &'a Workload,
    pub(crate) tag: &'a str,
    pub(crate) source: Option<Digest>,
}

/// Progress of one upload.
struct Transfer {
    sent: u64,
    /// Bytes that were missing at its start.
    total: Option<u64>,
    part_bytes: u64,
}

impl Upload<'_> {
    /// Sends the blobs that the cluster lacks. `known` is its list of images.
    pub(crate) async fn send(
        &self,
        ui: &mut Ui<'_>,
        steps: &mut Steps,
        api: &Api,
        known: &Images,
    ) -> Result<ImageRef, CliError> {
        // A node that has an earlier version, or that of another environment, has most of the layers.
        let earlier = known
            .images
            .iter()
            .filter_map(|image| Some((image.image.pushed_repository()?, image.nodes.first()?)));
        let nearest = earlier
            .filter(|(other, _)| {
                other.project == self.repository.project || other.name == self.repository.name
            })
            .min_by_key(|(other, _)| {
                let projects = other.project.as_str().bytes().zip(self.repository.project.as_str().bytes());
                let common_prefix = projects.take_while(|(theirs, ours)| theirs == ours).count();
                (other != self.repository, other.project != self.repository.project, Reverse(common_prefix))
            });
        let mut api = nearest.map_or_else(|| api.clone(), |(_, node)| api.clone().of_node(node.clone()));
        let request = PushRequest {
            manifest: self.image.manifest.clone(),
            tag: self.tag.to_owned(),
            source: self.source.clone(),
        };
        let mut progress = Transfer { sent: 0, total: None, part_bytes: PART_BYTES_MIN };
        let (mut attempts, mut least_left) = (0, u64::MAX);
        steps.begin(ui, self.repository.name.as_str(), "sending")?;
        loop {
            let failure = match api.push_image(self.repository, &request).await {
                Ok(push) => {
                    let Some(blob) = push.missing.first() else {
                        let there = transfer(self.image.size().saturating_sub(progress.sent));
                        steps.end(
                            ui,
                            "sent",
                            &format!("{} to {}; {there} already present", transfer(progress.sent), push.node),
                        )?;
                        return Ok(push.image);
                    };
                    let left = push.missing.iter().map(|blob| blob.size.saturating_sub(blob.offset)).sum();
                    progress.total.get_or_insert(left);
                    (attempts, least_left) =
                        (if left < least_left { 0 } else { attempts }, left.min(least_left));
                    api = api.of_node(push.node);
                    self.send_blob(&api, blob, &mut progress, steps).await?.err()
                }
                Err(error) => Some(error),
            };
            attempts += 1;
            match failure {
                Some(error) if attempts < ATTEMPTS_MAX && error.is_transient() => {
                    progress.part_bytes = PART_BYTES_MIN;
                    sleep(Timings::default().reconnect_delay(attempts)).await;
                }
                Some(error @ ClientError::Refused(_)) => return Err(error.into()),
                Some(error) => {
                    return Err(CliError::from(error).hint(
                        "nothing was deployed; run it again, and the upload goes on where it stopped",
                    ));
                }
                None if attempts < ATTEMPTS_MAX => {}
                None => {
                    let failed = CliError::new(Exit::Failed, "the image doesn't arrive as it was read");
                    return Err(failed
                        .because("a layer had another digest each time")
                        .hint("is its file being changed, or a disk faulty?"));
                }
            }
        }
    }

    /// The inner error is the cluster's, the outer one this machine's.
    async fn send_blob(
        &self,
        api: &Api,
        blob: &MissingBlob,
        progress: &mut Transfer,
        steps: &mut Steps,
    ) -> Result<Result<(), ClientError>, CliError> {
        let mut at = BlobPosition {
            project: self.repository.project.clone(),
            digest: blob.digest.clone(),
            offset: blob.offset,
        };
        while at.offset < blob.size {
            let unread = |error| {
                CliError::new(Exit::Failed, "the image can't be read")
                    .source(&error)
                    .hint("is its file being changed?")
            };
            let (part, begun) = (
                self.image.read(&at.digest, at.offset, progress.part_bytes).map_err(unread)?,
                Instant::now(),
            );
            let bytes = part.len() as u64;
            match api.append_blob(&at, part).await {
                // The caller asks what is missing now.
                Ok(appended) if appended.offset <= at.offset => break,
                Ok(appended) => at.offset = appended.offset,
                Err(error) => return Ok(Err(error)),
            }
            progress.sent += bytes;
            let next =
                if begun.elapsed() < PART_TIME { progress.part_bytes * 2 } else { progress.part_bytes / 2 };
            progress.part_bytes = next.clamp(PART_BYTES_MIN, API_REQUEST_BYTES_MAX as u64);
            steps.update(&format!(
                "{} of {}",
                transfer(progress.sent),
                transfer(progress.total.unwrap_or_default())
            ));
        }
        Ok(Ok(()))
    }
}

/// Waits until enough nodes have an image. If none takes a copy, that is a warning: it mustn't hold up an urgent deploy.
pub(crate) async fn await_copies(
    ui: &mut Ui<'_>,
    steps: &mut Steps,
    api: &Api,
    image: &ImageRef,
) -> Result<(), CliError> {
    let (begun, mut is_shown) = (Instant::now(), false);
    let (name, api) = (
        image.pushed_repository().map(|repository| repository.name.to_string()).unwrap_or_default(),
        api.clone().consistent(),
    );
    loop {
        let all = api.images().await?;
        let Some(found) = all.images.iter().find(|found| found.image == image.untagged()) else {
            return Ok(());
        };
        let nodes = found.nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
        if found.nodes.len() >= all.copies_wanted {
            return if is_shown { steps.end(ui, "copied", &format!("kept on {nodes}")) } else { Ok(()) };
        }
        if !std::mem::replace(&mut is_shown, true) {
            steps.begin(ui, &name, "copying")?;
        }
        if begun.elapsed()
            > Timings::default().image_copy_patience * 3 + Duration::from_secs(found.bytes.0 / COPY_RATE_MIN)
        {
            steps.end(ui, "not copied", &format!("only on {nodes} so far"))?;
            return ui.say("warning: the other nodes keep trying, and their logs say what stops them");
        }
        steps.update("to a second node");
        sleep(COPY_POLL.max(begun.elapsed() / 10)).await;
    }
}
