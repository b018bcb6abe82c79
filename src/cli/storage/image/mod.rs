//! Builds images, and sends them to the cluster.

pub(crate) mod build;
mod build_run;
mod builder_task;
pub(crate) mod copies;
pub(crate) mod destination;
mod local_build;
mod node_build;
pub(crate) mod prebuilt;
pub(crate) mod push;
pub(crate) mod steps;
mod transfer;

use std::path::Path;

use mill_api::Api;
use mill_local::builder::{Builder, BuilderImage};
use mill_local::image::{ArchiveError, LocalImage};
use mill_model::{ImageRef, Workload};

use self::copies::await_copies;
use self::destination::Destination;
pub(crate) use self::local_build::with_cause;
use self::push::Upload;
use self::steps::Steps;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Sends an image, and waits for its second copy.
pub(crate) async fn push_as(
    ui: &mut Ui<'_>,
    api: &Api,
    image: &LocalImage,
    repository: Workload,
    tag: &str,
) -> Result<ImageRef, CliError> {
    let mut steps = Steps::new(ui, repository.name.as_str().len());
    let to = Destination::choose(api, &api.images().await?, repository);
    let sent = Upload { to, tag, source: None }.send(ui, &mut steps, image).await?;
    await_copies(ui, &mut steps, api, &sent).await?;
    Ok(sent)
}

fn is_file_name(source: &str) -> bool {
    source == "-" || Path::new(source).exists() || source.starts_with(['.', '/']) || source.contains(".tar")
}

/// Finds an image from which single layers can be exported.
pub(crate) async fn in_builder(source: &str, platform: &str) -> Option<BuilderImage> {
    if is_file_name(source) {
        return None;
    }
    Builder::find().await?.inspect(source).await.filter(|image| image.platform == platform)
}

pub(crate) async fn open(source: &str, platform: &str) -> Result<LocalImage, CliError> {
    let failed = || {
        CliError::usage(format!("{source} can't be pushed"))
            .hint("push an archive from `docker save IMAGE`, an OCI layout, or the name of a local image")
    };
    let read = match source {
        "-" => LocalImage::from_stdin(platform),
        path if is_file_name(path) => LocalImage::open(Path::new(path), platform),
        name => {
            let builder = Builder::find().await.filter(|builder| *builder != Builder::Buildctl);
            let builder = builder.ok_or_else(|| {
                failed().because("it isn't a file, and Docker, Podman and Buildah are unavailable")
            })?;
            LocalImage::from_file(
                builder.save(name).await.map_err(|error| with_cause(failed(), error))?,
                platform,
            )
        }
    };
    read.map_err(|error| match error {
        ArchiveError::Temporary(_) => CliError::new(Exit::Failed, failed().message)
            .source(&error)
            .hint("free up disk space, or set TMPDIR to another directory"),
        ArchiveError::Platform { .. } => {
            failed().source(&error).hint(format!("build it with `--platform {platform}`"))
        }
        ArchiveError::Incomplete(_) => failed()
            .source(&error)
            .hint(format!("run `docker pull --platform {platform} IMAGE`, and save it again")),
        _ => failed().source(&error),
    })
}

fn unreadable(error: &ArchiveError) -> CliError {
    let hint = match error {
        ArchiveError::Temporary(_) => "free up disk space, or set TMPDIR to another directory",
        _ => "check that nothing changes the image or its file, and run the command again",
    };
    CliError::new(Exit::Failed, "the image can't be prepared for the upload").source(error).hint(hint)
}
