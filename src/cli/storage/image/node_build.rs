//! Builds images on a node. Only the changed sources leave this machine, and no layer passes through it.

use std::collections::BTreeMap;

use mill_api::builders::{BlobImport, IMPORT, INPUTS, context_path};
use mill_local::builder::{Build, CHOICE, RemoteBuild};
use mill_local::image::{LocalBlob, LocalFiles, diff_ids, digest_of, manifest};
use mill_model::image::DEFAULT_TAG;
use mill_model::{BlobDescriptor, Digest, ImageRef, Workload};
use mill_project::images::order::PlannedBuild;
use serde::Deserialize;

use super::build_run::BuildRun;
use super::builder_task::{BuilderTask, ScriptCall};
use super::destination::Destination;
use super::push::Upload;
use super::unreadable;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::transfer;

/// A directory that builds read.
struct BuildContext {
    /// Stays the same from one deploy to the next, so that the upload is a delta.
    label: String,
    files: LocalFiles,
    digest: Digest,
}

#[derive(Deserialize)]
struct ExportedManifest {
    layers: Option<Vec<ExportedLayer>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExportedLayer {
    media_type: String,
    digest: Digest,
    size: u64,
}

/// Returns the image of each build that is more than a base.
pub(super) async fn run<'a>(
    run: &mut BuildRun<'_, '_>,
    builds: &'a [PlannedBuild],
) -> Result<Vec<(&'a PlannedBuild, ImageRef)>, CliError> {
    let mut contexts = vec![];
    let prepared =
        builds.iter().map(|planned| prepare(run, planned, &mut contexts)).collect::<Result<Vec<_>, _>>()?;
    let mut uploaded = vec![];
    for context in contexts {
        uploaded.push(upload_context(run, context).await?);
    }

    let builder = BuilderTask::start(run, uploaded).await?;
    let mut images = vec![];
    for (planned, remote) in builds.iter().zip(prepared) {
        let failed =
            |error: CliError| error.context(format!("the image of {} can't be built", planned.build.name));
        run.steps.begin(run.ui, planned.build.name.as_str(), "building")?;
        build(run, &builder, remote).await.map_err(failed)?;
        run.steps.end(run.ui, "built", &format!("on {}", builder.node))?;
        if planned.is_sent {
            images.push((planned, store(run, &builder, planned).await.map_err(failed)?));
        }
    }
    Ok(images)
}

/// Adds the build's directories to `contexts`, unless an earlier build has the same files.
fn prepare(
    run: &BuildRun<'_, '_>,
    planned: &PlannedBuild,
    contexts: &mut Vec<BuildContext>,
) -> Result<RemoteBuild, CliError> {
    let name = ImageRef::pushed(&run.repository(planned)).to_string();
    let mut count = 0;
    let place = |files: LocalFiles| {
        let digest = files.digest()?;
        let index = contexts.iter().position(|context| context.digest == digest).unwrap_or(contexts.len());
        if index == contexts.len() {
            contexts.push(BuildContext { label: format!("{}/{count}", planned.build.name), files, digest });
        }
        count += 1;
        Ok(context_path(index))
    };
    RemoteBuild::prepare(
        Build { spec: &planned.build.spec, name: &name, platform: &run.platform },
        INPUTS,
        place,
    )
    .map_err(|error| {
        CliError::new(Exit::Failed, format!("the image of {} can't be built on a node", planned.build.name))
            .source(&error)
            .hint(format!(
                "change that, or build on this machine with `{CHOICE}=docker`; nothing was deployed"
            ))
    })
}

async fn upload_context(run: &mut BuildRun<'_, '_>, context: BuildContext) -> Result<ImageRef, CliError> {
    let failed = |error: &dyn std::error::Error| {
        CliError::new(Exit::Failed, "a build context can't be uploaded")
            .source(error)
            .hint("nothing was deployed; run the command again when the files aren't changing")
    };
    let suffix = digest_of(context.label.as_bytes()).map_err(|error| failed(&error))?;
    let name = format!("context-{:.6}", suffix.hex()).parse().map_err(|error| failed(&error))?;
    let repository = Workload { project: run.project.clone(), name };

    run.steps.begin(run.ui, repository.name.as_str(), "packing")?;
    let image = context.files.pack(&context.digest).map_err(|error| failed(&error))?;
    let to = Destination::choose(run.api, &run.api.images().await?, repository);
    Upload { to, tag: DEFAULT_TAG, source: Some(context.digest) }.send(run.ui, &mut run.steps, &image).await
}

async fn build(
    run: &mut BuildRun<'_, '_>,
    builder: &BuilderTask,
    remote: RemoteBuild,
) -> Result<(), CliError> {
    for (name, content) in remote.inputs {
        let call = ScriptCall {
            command: "put",
            arguments: vec![name],
            input: content.expose(),
            ..ScriptCall::default()
        };
        builder.run(&mut run.steps, call).await?;
    }
    let environment =
        remote.environment.into_iter().map(|(name, value)| (name, value.expose().clone())).collect();
    let call = ScriptCall { command: "build", arguments: remote.arguments, environment, input: &[] };
    builder.run(&mut run.steps, call).await.map(drop)
}

/// Moves the new layers from the builder to its node, and adds the image to the cluster.
async fn store(
    run: &mut BuildRun<'_, '_>,
    builder: &BuilderTask,
    planned: &PlannedBuild,
) -> Result<ImageRef, CliError> {
    run.steps.begin(run.ui, planned.build.name.as_str(), "storing")?;
    let mut upload = run.upload(planned).await?;
    upload.source = planned.verified_source();
    upload.to.pin(builder.node.clone());
    let mut arguments = vec![ImageRef::pushed(&upload.to.repository).to_string()];

    // The config of an export has OCI's format, which has no health check.
    let call = ScriptCall { command: "config", arguments: arguments.clone(), ..ScriptCall::default() };
    let config = builder.run(&mut run.steps, call).await?;
    let diff_ids = diff_ids(config.as_slice()).map_err(|error| unreadable(&error))?;
    let config = LocalBlob::config(&config).map_err(|error| unreadable(&error))?;
    let stored =
        upload.to.find_layers(diff_ids.clone()).await?.map_or_else(BTreeMap::new, |layers| layers.found);

    arguments.extend(stored.keys().map(|diff_id| diff_id.hex().to_owned()));
    let exported = builder
        .run(&mut run.steps, ScriptCall { command: "export", arguments, ..ScriptCall::default() })
        .await?;
    let exported: ExportedManifest =
        serde_json::from_slice(&exported).map_err(|error| invalid_export().source(&error))?;
    let exported = exported.layers.unwrap_or_default();
    if exported.len() != diff_ids.len() {
        return Err(invalid_export());
    }

    let mut layers = vec![];
    let mut new_bytes = 0;
    for (diff_id, ExportedLayer { media_type, digest, size }) in diff_ids.iter().zip(exported) {
        if let Some(layer) = stored.get(diff_id) {
            layers.push(layer.clone());
            continue;
        }
        let layer = BlobDescriptor { media_type, digest, size };
        import(&upload.to, builder, &layer).await?;
        new_bytes += size;
        layers.push(layer);
    }

    let manifest = manifest(&config.descriptor, &layers);
    let push = upload.add(&mut run.steps, &mut upload.transfer(), manifest, &[config]).await?;
    run.steps.end(run.ui, "stored", &format!("{} of new layers on {}", transfer(new_bytes), push.node))?;
    Ok(push.image)
}

async fn import(to: &Destination, builder: &BuilderTask, layer: &BlobDescriptor) -> Result<(), CliError> {
    let mut request = BlobImport { builder: builder.id.clone(), digest: layer.digest.clone(), offset: 0 };
    while request.offset < layer.size {
        let end = to.api.call(IMPORT, &to.repository.project, &request).await?;
        if end.offset <= request.offset {
            return Err(invalid_export());
        }
        request.offset = end.offset;
    }
    Ok(())
}

fn invalid_export() -> CliError {
    CliError::new(Exit::Failed, "the builder's export is incomplete")
        .hint("check `builder` in `mill settings`, and run the command again")
}
