//! Finds the files of a deploy that are too large for its request. They are uploaded as images.

use std::collections::BTreeMap;

use mill_api::Api;
use mill_api::deploys::DeployRequest;
use mill_api::images::Image;
use mill_api::plan::Plan;
use mill_local::image::{LocalFiles, LocalFilesError};
use mill_model::{Digest, ImageRef, Workload};

use crate::deployment::Deployment;
use crate::error::ProjectError;

/// The files and directories that are uploaded as images.
#[derive(Default)]
pub struct PendingFiles {
    /// Those whose current content the cluster doesn't have.
    pub missing: Vec<PendingFile>,
    /// The image of each path: the cluster's image of the same content, or a placeholder.
    images: BTreeMap<String, ImageRef>,
}

pub struct PendingFile {
    /// Its path as the config has it.
    pub from: String,
    pub repository: Workload,
    pub files: LocalFiles,
    pub digest: Digest,
}

impl PendingFiles {
    pub async fn find(api: &Api, deployment: &Deployment) -> Result<Self, ProjectError> {
        let mut pending = Self::default();
        if deployment.request.file_images.is_empty() {
            return Ok(pending);
        }
        let known = api.images().await?;
        for (from, image) in &deployment.request.file_images {
            let Some(repository) = image.pushed_repository() else { continue };
            let files = LocalFiles::list(&deployment.directory.join(from)).map_err(failed(from))?;
            let digest = files.digest().map_err(failed(from))?;
            let is_same = |known: &&Image| {
                known.image.repository == image.repository
                    && known.source.as_ref() == Some(&digest)
                    && !known.nodes.is_empty()
            };

            if let Some(same) = known.images.iter().find(is_same) {
                pending.images.insert(from.clone(), same.image.clone());
            } else {
                pending
                    .images
                    .insert(from.clone(), ImageRef { digest: Some(digest.clone()), ..image.clone() });
                pending.missing.push(PendingFile { from: from.clone(), repository, files, digest });
            }
        }
        Ok(pending)
    }

    /// Names the images in a request.
    pub fn add_to(&self, request: &mut DeployRequest) {
        request.file_images.extend(self.images.clone());
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.missing.is_empty()
    }

    /// Removes a plan's warnings that the cluster lacks these images.
    pub(crate) fn explain(&self, plan: &mut Plan) {
        let is_pending =
            |message: &str| self.missing.iter().any(|file| message.contains(file.digest.as_str()));
        for service in &mut plan.services {
            service.warnings.retain(|warning| !is_pending(&warning.message));
        }
    }
}

fn failed(from: &str) -> impl FnOnce(LocalFilesError) -> ProjectError {
    move |source| ProjectError::Files { from: from.to_owned(), source }
}
