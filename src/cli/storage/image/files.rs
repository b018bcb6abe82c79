//! Uploads the files of a deploy that are too large for its request, as images.

use mill_api::Api;
use mill_api::images::Image;
use mill_api::plan::Plan;
use mill_local::image::{LocalFiles, LocalFilesError};
use mill_model::image::DEFAULT_TAG;
use mill_model::{Digest, Workload};

use super::copies::await_copies;
use super::destination::Destination;
use super::push::Upload;
use super::steps::Steps;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::Deployment;
use crate::ui::Ui;

/// The files and directories whose current content the cluster doesn't have.
#[derive(Default)]
pub(crate) struct PendingFiles(Vec<PendingFile>);

struct PendingFile {
    /// Its path as the config has it.
    from: String,
    repository: Workload,
    files: LocalFiles,
    digest: Digest,
}

impl PendingFiles {
    /// Gives a request the images that the cluster has of the same content. The others keep a placeholder.
    pub(crate) async fn find(api: &Api, deployment: &mut Deployment) -> Result<Self, CliError> {
        let mut pending = Self::default();
        if deployment.request.file_images.is_empty() {
            return Ok(pending);
        }
        let known = api.images().await?;
        for (from, image) in &mut deployment.request.file_images {
            let Some(repository) = image.pushed_repository() else { continue };
            let files = LocalFiles::list(&deployment.directory.join(from)).map_err(failed(from))?;
            let digest = files.digest().map_err(failed(from))?;
            let is_same = |known: &&Image| {
                known.image.repository == image.repository
                    && known.source.as_ref() == Some(&digest)
                    && !known.nodes.is_empty()
            };
            if let Some(same) = known.images.iter().find(is_same) {
                image.clone_from(&same.image);
            } else {
                image.digest = Some(digest.clone());
                pending.0.push(PendingFile { from: from.clone(), repository, files, digest });
            }
        }
        Ok(pending)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes a plan's warnings that the cluster lacks these images.
    pub(crate) fn explain(&self, plan: &mut Plan) {
        let is_pending = |message: &str| self.0.iter().any(|file| message.contains(file.digest.as_str()));
        for service in &mut plan.services {
            service.warnings.retain(|warning| !is_pending(&warning.message));
        }
    }

    /// Sends them, and puts their images into the request.
    pub(crate) async fn upload(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        let widths = self.0.iter().map(|file| file.repository.name.as_str().len());
        let mut steps = Steps::new(ui, widths.max().unwrap_or_default());
        for PendingFile { from, repository, files, digest } in self.0 {
            steps.begin(ui, repository.name.as_str(), "packing")?;
            let image = files.pack(&digest).map_err(failed(&from))?;
            let to = Destination::choose(api, &api.images().await?, repository);
            let upload = Upload { to, tag: DEFAULT_TAG, source: Some(digest) };
            let sent = upload.send(ui, &mut steps, &image).await?;
            await_copies(ui, &mut steps, api, &sent).await?;
            deployment.request.file_images.insert(from, sent);
        }
        Ok(())
    }
}

fn failed(from: &str) -> impl FnOnce(LocalFilesError) -> CliError {
    move |error| {
        let hint = match error {
            LocalFilesError::Changed => {
                "run the command again when the files aren't changing; nothing was deployed"
            }
            _ => "fix that, or mount only the files that the service needs; nothing was deployed",
        };
        CliError::new(Exit::Failed, format!("`{from}` can't be uploaded")).source(&error).hint(hint)
    }
}
