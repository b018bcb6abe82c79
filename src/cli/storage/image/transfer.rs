//! Uploads blobs to a node, and resumes after a lost connection.

use std::time::Duration;

use mill_api::images::{BlobPosition, MissingBlob};
use mill_api::{Api, ClientError};
use mill_local::image::LocalBlob;
use mill_model::limits::API_REQUEST_BYTES_MAX;
use mill_model::{NodeName, ProjectName, Timings};
use tokio::time::{Instant, sleep};

use super::steps::Steps;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::transfer;

/// Bytes of the first request. At 100 kbit/s it still arrives within the time that a node waits for a body.
const PART_BYTES_MIN: u64 = 256 << 10;

/// Requests grow while they take less than this, so that a fast line isn't idle between them.
const PART_TIME: Duration = Duration::from_secs(2);

/// Attempts in a row that get no further before the push fails. With their pauses they outlast the restart of a daemon.
pub(super) const ATTEMPTS_MAX: u32 = 8;

/// A node's response to a request that needs blobs.
pub(super) enum BlobDemand<T> {
    Missing { node: NodeName, blobs: Vec<MissingBlob> },
    Satisfied(T),
}

/// The uploads for one image.
pub(super) struct Transfer {
    api: Api,
    project: ProjectName,
    pub(super) sent: u64,
    part_bytes: u64,
}

impl Transfer {
    pub(super) const fn new(api: Api, project: ProjectName) -> Self {
        Self { api, project, sent: 0, part_bytes: PART_BYTES_MIN }
    }

    /// Repeats a request, and uploads the blobs that it lacks, until it succeeds.
    pub(super) async fn supply<T>(
        &mut self,
        steps: &mut Steps,
        blobs: &[LocalBlob],
        request: impl AsyncFn(&Api) -> Result<BlobDemand<T>, ClientError>,
    ) -> Result<T, CliError> {
        let mut attempts = 0;
        let mut least_left = u64::MAX;
        loop {
            let failure = match request(&self.api).await {
                Ok(BlobDemand::Satisfied(result)) => return Ok(result),
                Ok(BlobDemand::Missing { node, blobs: missing }) => {
                    let left = missing.iter().map(|blob| blob.size.saturating_sub(blob.offset)).sum();
                    if left < least_left {
                        attempts = 0;
                        least_left = left;
                    }
                    self.api = self.api.clone().of_node(node);
                    let next = missing.first().and_then(|next| {
                        Some((blobs.iter().find(|blob| blob.descriptor.digest == next.digest)?, next.offset))
                    });
                    let (blob, offset) = next.ok_or_else(lost_layer)?;
                    self.send(steps, blob, offset, self.sent + left).await?.err()
                }
                Err(error) => Some(error),
            };

            attempts += 1;
            match failure {
                Some(error) if attempts < ATTEMPTS_MAX && error.is_transient() => {
                    self.part_bytes = PART_BYTES_MIN;
                    sleep(Timings::default().reconnect_delay(attempts)).await;
                }
                Some(error @ ClientError::Refused(_)) => return Err(error.into()),
                Some(error) => {
                    return Err(CliError::from(error).hint(
                        "nothing was deployed; run it again, and the upload continues where it stopped",
                    ));
                }
                None if attempts < ATTEMPTS_MAX => {}
                None => {
                    return Err(CliError::new(Exit::Failed, "the uploaded image failed verification")
                        .because("a layer's digest didn't match on any attempt")
                        .hint("check that the image file isn't changing and no disk is faulty"));
                }
            }
        }
    }

    /// The inner error is the cluster's, the outer one this machine's.
    async fn send(
        &mut self,
        steps: &mut Steps,
        blob: &LocalBlob,
        offset: u64,
        total: u64,
    ) -> Result<Result<(), ClientError>, CliError> {
        let mut at =
            BlobPosition { project: self.project.clone(), digest: blob.descriptor.digest.clone(), offset };
        while at.offset < blob.descriptor.size {
            let part =
                blob.read(at.offset, self.part_bytes).map_err(|error| super::unreadable(&error.into()))?;
            let bytes = part.len() as u64;
            let begun = Instant::now();
            match self.api.append_blob(&at, part).await {
                // The caller asks what is missing now.
                Ok(appended) if appended.offset <= at.offset => break,
                Ok(appended) => at.offset = appended.offset,
                Err(error) => return Ok(Err(error)),
            }

            self.sent += bytes;
            if begun.elapsed() >= PART_TIME {
                self.part_bytes /= 2;
            } else if bytes == self.part_bytes {
                self.part_bytes *= 2;
            }
            self.part_bytes = self.part_bytes.clamp(PART_BYTES_MIN, API_REQUEST_BYTES_MAX as u64);
            steps.update(&format!("{} of {}", transfer(self.sent), transfer(total)));
        }
        Ok(Ok(()))
    }
}

fn lost_layer() -> CliError {
    CliError::new(Exit::Failed, "the node no longer has a layer of the image")
        .because("it was removed or damaged during the upload")
        .hint("nothing was deployed; run the command again")
}
