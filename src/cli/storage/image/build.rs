//! Builds and sends the images of a Compose project that the cluster doesn't have.

use mill_api::Api;
use mill_local::builder::{Builder, CHOICE, RemoteBuild};
use mill_model::image::{DEFAULT_TAG, REHEARSAL_TAG};
use mill_project::Deployment;
use mill_project::images::builds::PendingBuilds;
use mill_project::images::order::PlannedBuild;

use super::build_run::BuildRun;
use super::copies::await_copies;
use super::steps::Steps;
use super::{local_build, node_build, prebuilt};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// The words of Buildah for a registry's statuses 401 and 403.
const LOGIN_ERRORS: [&str; 3] =
    ["unauthorized", "authentication required", "access to the resource is denied"];

/// The reason for which images are built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Deploy,
    /// The images aren't published, and don't become the latest, which `mill compose up` would deploy.
    Rehearsal,
    /// `mill compose build`, which may print all lines of a local builder.
    Build {
        shows_output: bool,
    },
}

/// Builds and sends the images, and puts their names into the request.
pub(crate) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    pending: PendingBuilds,
    deployment: &mut Deployment,
    purpose: Purpose,
) -> Result<(), CliError> {
    let PendingBuilds { files, local, builds, platform, to_registry, .. } = pending;
    let to_registry = to_registry && purpose != Purpose::Rehearsal;

    prebuilt::upload_files(ui, api, files, deployment).await?;
    Box::pin(prebuilt::upload_images(ui, api, local, deployment)).await?;
    if builds.is_empty() {
        return Ok(());
    }

    let widths = deployment.spec.services.iter().map(|service| service.name.as_str().len());
    let steps = Steps::new(ui, widths.max().unwrap_or_default());
    let mut run = BuildRun {
        ui,
        api,
        steps,
        project: deployment.spec.name.clone(),
        platform,
        shows_output: purpose == Purpose::Build { shows_output: true },
        tag: if purpose == Purpose::Rehearsal { REHEARSAL_TAG } else { DEFAULT_TAG },
    };
    let images = match choose_site(&run, &builds, to_registry).await? {
        BuildSite::Local(builder) => local_build::run(&mut run, builder, &builds, to_registry).await?,
        BuildSite::Node { fallback } => {
            run.steps.widen("context-000000".len());
            match (Box::pin(node_build::run(&mut run, &builds)).await, fallback) {
                (Err(error), Some(builder)) if lacks_login(&error) => {
                    run.steps.say(
                        run.ui,
                        "the node's builder has no login for a base image; building on this machine",
                    )?;
                    local_build::run(&mut run, builder, &builds, to_registry).await?
                }
                (Err(error), None) if lacks_login(&error) => {
                    return Err(error.hint(format!(
                        "a builder on a node has no registry logins; if a base image is private, build on this machine with `{CHOICE}=docker`"
                    )));
                }
                (built, _) => built?,
            }
        }
    };

    for (planned, image) in images {
        deployment.set_image(&planned.build.users, &image);
        await_copies(run.ui, &mut run.steps, api, &image).await?;
    }
    Ok(())
}

enum BuildSite {
    Local(Builder),
    /// `fallback` is this machine's builder, which has the user's logins.
    Node {
        fallback: Option<Builder>,
    },
}

/// Returns true if a builder's output has a registry's refusal.
fn lacks_login(error: &CliError) -> bool {
    let lines = error.because.iter().flat_map(|cause| &cause.log_tail).map(|line| line.to_lowercase());
    lines.into_iter().any(|line| LOGIN_ERRORS.iter().any(|words| line.contains(words)))
}

/// Prefers this machine, unless it would have to emulate the nodes' CPU.
async fn choose_site(
    run: &BuildRun<'_, '_>,
    builds: &[PlannedBuild],
    to_registry: bool,
) -> Result<BuildSite, CliError> {
    let choice = std::env::var(CHOICE).unwrap_or_default();
    let needs_login = to_registry && builds.iter().any(|planned| planned.build.spec.image.is_some());
    let is_enabled = async || run.api.settings().await.map(|settings| settings.builder.image().is_some());

    if let Some(builder) = Builder::find().await {
        let own = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };
        let is_portable = !needs_login
            && builds.iter().all(|planned| RemoteBuild::unsupported_key(&planned.build.spec).is_none());
        let prefers_node = choice.is_empty() && run.platform != own && is_portable && is_enabled().await?;
        return Ok(if prefers_node {
            BuildSite::Node { fallback: Some(builder) }
        } else {
            BuildSite::Local(builder)
        });
    }
    if !["", "node"].contains(&choice.as_str()) || !is_enabled().await? {
        return Err(no_builder(&choice));
    }
    if needs_login {
        return Err(CliError::usage("`--registry` needs a builder on this machine")
            .because("a builder on a node has no registry credentials")
            .hint("remove `--registry` to store the image in the cluster"));
    }
    Ok(BuildSite::Node { fallback: None })
}

fn no_builder(choice: &str) -> CliError {
    let enable = "an admin can enable builds on a node: `mill settings builder=on`";
    if choice == "node" {
        return CliError::new(Exit::Failed, "this cluster doesn't build images").hint(enable);
    }
    CliError::new(Exit::Failed, "`build` needs Docker, Podman, Buildah or BuildKit on this machine")
.because(format!("none of them is available to this user; {CHOICE} may name `docker`, `podman`, `buildah`, `buildctl` or `node`"))
.hint(format!("{enable}. Or send an image from another machine: `mill image push FILE.tar NAME`, then `mill up --image NAME=mill.local/PROJECT/NAME`"))
}
