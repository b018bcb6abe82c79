//! Finds the files of a deploy that are too large for its request. They travel as images.

use mill_api::Api;
use mill_api::images::Image;
use mill_api::plan::Plan;
use mill_local::image::{LocalFiles, LocalFilesError};
use mill_model::{Digest, Workload};

use crate::deployment::Deployment;
use crate::error::ProjectError;

/// The files and directories whose current content the cluster doesn't have.
#[derive(Default)]
pub struct PendingFiles(pub Vec<PendingFile>);

pub struct PendingFile {
    /// Its path as the config has it.
    pub from: String,
    pub repository: Workload,
    pub files: LocalFiles,
    pub digest: Digest,
}

impl PendingFiles {
    /// Gives a request the images that the cluster has of the same content. The others keep a placeholder.
    pub async fn find(api: &Api, deployment: &mut Deployment) -> Result<Self, ProjectError> {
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

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes a plan's warnings that the cluster lacks these images.
    pub fn explain(&self, plan: &mut Plan) {
        let is_pending = |message: &str| self.0.iter().any(|file| message.contains(file.digest.as_str()));
        for service in &mut plan.services {
            service.warnings.retain(|warning| !is_pending(&warning.message));
        }
    }
}

fn failed(from: &str) -> impl FnOnce(LocalFilesError) -> ProjectError {
    move |source| ProjectError::Files { from: from.to_owned(), source }
}
