//! Builds images with a builder of this machine, and sends them.

use std::collections::BTreeMap;

use mill_local::builder::{Build, BuildError, Builder};
use mill_local::image::LocalImage;
use mill_model::{Digest, ImageRef, Workload};
use mill_project::images::order::PlannedBuild;

use super::build_run::BuildRun;
use super::destination::Destination;
use crate::error::{Because, CliError};
use crate::exit::Exit;

/// Returns the image of each build that is more than a base.
pub(super) async fn run<'a>(
    run: &mut BuildRun<'_, '_>,
    builder: Builder,
    builds: &'a [PlannedBuild],
    to_registry: bool,
) -> Result<Vec<(&'a PlannedBuild, ImageRef)>, CliError> {
    let platform = run.platform.clone();
    let mut images = vec![];
    // Services often share one build. It goes to the same node again, because its export lacks the layers that are there.
    let mut exports = BTreeMap::<&Digest, (LocalImage, _)>::new();
    // A base is only in Docker's store.
    let engine =
        if builds.iter().any(|planned| planned.is_base) { builder.engine_builder().await } else { None };
    for planned in builds {
        let repository = run.repository(planned);
        let mut spec = planned.build.spec.clone();
        spec.flags.extend(engine.clone().map(|name| ("builder", Some(name))));
        let spec = &spec;
        let published = if to_registry { spec.image.as_ref() } else { None };
        let name = published.cloned().unwrap_or_else(|| ImageRef::pushed(&repository).to_string());
        let build = Build { spec, name: &name, platform: &platform };
        let failed = |error| build_failed(&repository, &platform, error);

        if !planned.is_sent {
            run.steps.begin(run.ui, repository.name.as_str(), "building")?;
            builder.build_locally(build, &mut |line| run.show(line)).await.map_err(failed)?;
            run.steps.end(run.ui, "built", "as a base image")?;
        } else if published.is_some() {
            run.steps.begin(run.ui, repository.name.as_str(), "building")?;
            builder.publish(build, &mut |line| run.show(line)).await.map_err(failed)?;
            run.steps.end(run.ui, "pushed", &name)?;
            let invalid =
                |error| CliError::usage(format!("`{name}` isn't a valid image reference")).source(&error);
            images.push((planned, name.parse().map_err(invalid)?));
        } else {
            let mut upload = run.upload(planned).await?;
            let image = match planned.source_digest().and_then(|source| exports.remove(source)) {
                Some((image, api)) if !planned.is_base => {
                    upload.to.api = api;
                    image
                }
                _ => build_and_export(run, builder, build, &mut upload.to).await?,
            };
            upload.source = planned.verified_source();
            let api = upload.to.api.clone();
            images.push((planned, upload.send(run.ui, &mut run.steps, &image).await?));
            exports.extend(planned.source_digest().map(|source| (source, (image, api))));
        }
    }
    Ok(images)
}

async fn build_and_export(
    run: &mut BuildRun<'_, '_>,
    builder: Builder,
    build: Build<'_>,
    to: &mut Destination,
) -> Result<LocalImage, CliError> {
    let repository = to.repository.clone();
    let failed = |error| build_failed(&repository, build.platform, error);
    let open = |archive| LocalImage::from_file(archive, build.platform).map_err(|error| failed(error.into()));

    run.steps.begin(run.ui, repository.name.as_str(), "building")?;
    let archive = builder.build(build, &mut |line| run.show(line)).await.map_err(failed)?;
    run.steps.end(run.ui, "built", &format!("with {}", builder.program()))?;
    if let Some(archive) = archive {
        return open(archive);
    }

    run.steps.begin(run.ui, repository.name.as_str(), "exporting")?;
    if let Some(stored) = builder.inspect(build.name).await
        && stored.platform == build.platform
        && let Some(image) = to.export_missing(&stored).await?
    {
        run.steps.end(run.ui, "exported", "new layers")?;
        return Ok(image);
    }
    let image = open(builder.save(build.name).await.map_err(failed)?)?;
    run.steps.end(run.ui, "exported", "all layers")?;
    Ok(image)
}

fn build_failed(repository: &Workload, platform: &str, error: BuildError) -> CliError {
    let hint = if error.lacks_emulation() {
        format!(
            "the nodes are {platform}; if the builder is another platform, it needs QEMU's emulators \
             (the package qemu-user-static); nothing was deployed"
        )
    } else {
        "fix the errors above; nothing was deployed".to_owned()
    };
    let failed = CliError::new(Exit::Failed, format!("the image of {} can't be built", repository.name));
    with_cause(failed.hint(hint), error)
}

/// Adds a builder's error with its last lines.
pub(crate) fn with_cause(failed: CliError, error: BuildError) -> CliError {
    let mut failed = failed.source(&error);
    if let (BuildError::Failed { lines, .. }, Some(Because { log_tail, .. })) =
        (error, failed.because.last_mut())
    {
        *log_tail = lines;
    }
    failed
}
