//! Sends the images of a deploy that need no builder: those of this machine's store, and those of large files.

use mill_api::Api;
use mill_model::image::DEFAULT_TAG;
use mill_project::images::files::{PendingFile, PendingFiles};
use mill_project::images::local::{LocalImages, PendingImage};
use mill_project::{Deployment, ProjectError};

use super::copies::await_copies;
use super::destination::Destination;
use super::push::Upload;
use super::steps::Steps;
use super::{in_builder, open};
use crate::error::CliError;
use crate::ui::Ui;

/// Sends the large files of a request that has no plan, unless the cluster has them.
pub(crate) async fn upload_missing_files(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    let pending = PendingFiles::find(api, deployment).await?;
    pending.add_to(&mut deployment.request);
    upload_files(ui, api, pending, deployment).await
}

/// Packs and sends large files, and puts their images into the request.
pub(super) async fn upload_files(
    ui: &mut Ui<'_>,
    api: &Api,
    pending: PendingFiles,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    let widths = pending.missing.iter().map(|file| file.repository.name.as_str().len());
    let mut steps = Steps::new(ui, widths.max().unwrap_or_default());
    for PendingFile { from, repository, files, digest } in pending.missing {
        steps.begin(ui, repository.name.as_str(), "packing")?;
        let image =
            files.pack(&digest).map_err(|source| ProjectError::Files { from: from.clone(), source })?;
        let to = Destination::choose(api, &api.images().await?, repository);
        let upload = Upload { to, tag: DEFAULT_TAG, source: Some(digest) };
        let sent = upload.send(ui, &mut steps, &image).await?;
        await_copies(ui, &mut steps, api, &sent).await?;
        deployment.request.file_images.insert(from, sent);
    }
    Ok(())
}

/// Sends images of this machine's store, and puts them into the request.
pub(super) async fn upload_images(
    ui: &mut Ui<'_>,
    api: &Api,
    local: LocalImages,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    for PendingImage { name, id, repository, tag, users } in local.pending {
        let service = repository.name.clone();
        ui.say(&format!("{service} runs this machine's image {name}"))?;
        let known = api.images().await?;
        let mut to = Destination::choose(api, &known, repository);
        let exported = match in_builder(&name, &known.platform).await {
            Some(stored) => to.export_missing(&stored).await?,
            None => None,
        };
        let image = match exported {
            Some(image) => image,
            None => open(id.as_str(), &known.platform).await.map_err(|error| {
                error.hint(
                    "build it for the nodes' platform, or pass `--pull always` for the registry's image",
                )
            })?,
        };

        let mut steps = Steps::new(ui, service.as_str().len());
        let sent = Upload { to, tag: &tag, source: Some(id) }.send(ui, &mut steps, &image).await?;
        await_copies(ui, &mut steps, api, &sent).await?;
        deployment.set_image(&users, &sent);
    }
    Ok(())
}
