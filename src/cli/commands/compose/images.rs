//! Implements the commands `mill compose pull`, `push` and `build`.

use std::collections::BTreeMap;

use clap::Args;
use mill_api::deploys::{PULL, ServiceImages};
use mill_compose::{ServiceSummary, is_publishable};
use mill_local::builder::Builder;
use mill_model::ImageRef;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_project::images::builds::{BuildOptions, PendingBuilds};
use serde_json::{Map, json};

use super::Target;
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::exec::variables;
use crate::source::{ComposeChanges, FileArgs, find_service};
use crate::storage::image;
use crate::storage::image::build::Purpose;
use crate::ui::Ui;
use crate::ui::signals::interruptible;
use crate::ui::stderr::on_stderr;

/// Resolve image tags for the next `up` or `run`
///
/// Changes no container. Nodes download the images when they are deployed, before any old container stops.
#[derive(Debug, Args)]
pub(super) struct PullArgs {
    /// Services whose images to pull (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Continue if an image can't be pulled
    #[arg(long)]
    ignore_pull_failures: bool,

    /// Don't print the digests
    #[arg(short, long)]
    quiet: bool,

    /// Also pull the images of their dependencies
    #[arg(long)]
    include_deps: bool,

    /// Don't pull the images that can be built
    #[arg(long)]
    ignore_buildable: bool,

    /// Ignored: these only affect Docker's own speed
    #[arg(long, hide = true, alias = "no-parallel", action = clap::ArgAction::Count)]
    parallel: u8,
}

/// Push built images to the registries of their `image` names
#[derive(Debug, Args)]
pub(super) struct PushArgs {
    /// Services whose images to push (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Continue if an image can't be pushed
    #[arg(long)]
    ignore_push_failures: bool,

    /// Also push the images of their dependencies
    #[arg(long)]
    include_deps: bool,

    /// Don't print the names
    #[arg(short, long)]
    quiet: bool,
}

/// Build images, and upload them to the cluster
#[derive(Debug, Args)]
pub(super) struct BuildArgs {
    /// Services whose images to build (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Set a build argument. Without a value, pass on this shell's variable
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,

    /// Don't use the builder's cache
    #[arg(long)]
    no_cache: bool,

    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,

    /// Also build the images of their dependencies
    #[arg(long)]
    with_dependencies: bool,

    /// Don't print the builder's output
    #[arg(short, long)]
    quiet: bool,

    /// Ignored: these only affect Docker's own speed
    #[arg(long, hide = true, aliases = ["force-rm", "compress"], action = clap::ArgAction::Count)]
    parallel: u8,

    #[arg(long, hide = true)]
    progress: Option<String>,
}

/// Lists the named services, or all of the active profiles.
async fn selected(
    target: &Target<'_>,
    names: &[String],
    has_dependencies: bool,
) -> Result<Vec<ServiceSummary>, CliError> {
    names.iter().try_for_each(|name| find_service(&target.services, name).map(drop))?;
    let mut files = target.files()?;
    // An image's name may have stored variables.
    files.look_up(target.invocation).await?;
    files.request.services = names.to_vec();
    files.request.skips_dependencies = !has_dependencies;
    Ok(files.read()?.summaries().into_iter().filter(|service| service.is_selected).collect())
}

pub(super) async fn pull(ui: &mut Ui<'_>, target: &Target<'_>, args: &PullArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let mut required = BTreeMap::new();
    let mut optional = vec![];
    for service in selected(target, &args.services, args.include_deps).await? {
        let builds = |other: &ServiceSummary| {
            other.is_built && matches!(other.pull_policy.as_str(), "" | "build" | "never")
        };
        let is_buildable = builds(&service)
            || target.services.iter().any(|other| other.image == service.image && builds(other));
        let is_skipped = is_buildable
            && (args.ignore_buildable || service.pull_policy == "build" || !is_publishable(&service.image));
        if is_skipped || service.image.is_empty() || service.pull_policy == "never" {
            continue;
        }

        let wrong = |error| {
            CliError::usage(format!("the image of {} has an invalid name", service.key)).source(&error)
        };
        let image = service.image.parse::<ImageRef>().map_err(wrong)?;
        if is_buildable || args.ignore_pull_failures {
            optional.push((service.name, image));
        } else {
            required.insert(service.name, image);
        }
    }

    let mut pulled = api.call(PULL, &target.project, &ServiceImages { images: required }).await?.images;
    for image in optional {
        match api.call(PULL, &target.project, &ServiceImages { images: [image].into() }).await {
            Ok(answer) => pulled.extend(answer.images),
            Err(error) => ui.say(&format!("warning: {}", CliError::from(error).in_a_line()))?,
        }
    }
    if args.quiet {
        return Ok(());
    }
    pulled.iter().try_for_each(|(name, image)| ui.say(&format!("{}: {image}", target.key(name))))
}

pub(super) async fn push(ui: &mut Ui<'_>, target: &Target<'_>, args: &PushArgs) -> Result<(), CliError> {
    let mut services = selected(target, &args.services, args.include_deps).await?;
    services.retain(|service| service.is_built && !service.image.is_empty());
    if services.is_empty() {
        return ui.say("no service has both `build` and `image`");
    }

    let builder = Builder::find().await.filter(|builder| *builder != Builder::Buildctl).ok_or_else(|| {
        CliError::new(Exit::Failed, "`push` needs Docker, Podman or Buildah on this machine")
            .hint("a deploy needs no registry: `mill compose up -d` uploads the images")
    })?;
    for ServiceSummary { image, .. } in services {
        let failed = CliError::new(Exit::Failed, format!("{image} can't be pushed"))
            .hint(format!("run `mill compose build` and `{} login` first", builder.program()));
        match builder.push(&image, &mut |_| {}).await.map_err(|error| image::with_cause(failed, error)) {
            Ok(()) if args.quiet => {}
            Ok(()) => ui.say(&format!("pushed {image}"))?,
            Err(error) if args.ignore_push_failures => ui.say(&format!("warning: {}", error.in_a_line()))?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(super) async fn build(ui: &mut Ui<'_>, target: &Target<'_>, args: &BuildArgs) -> Result<(), CliError> {
    let mut services = selected(target, &args.services, args.with_dependencies).await?;
    services.retain(|service| service.is_built);
    if services.is_empty() {
        return ui.say("no services to build");
    }
    let mut build =
        Map::from_iter([("args".to_owned(), json!(variables(&target.assignments(&args.build_arg))))]);
    build.extend(
        [("no_cache", args.no_cache), ("pull", args.pull)]
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(key, _)| (key.to_owned(), json!(true))),
    );
    let overrides: Map<_, _> =
        services.iter().map(|service| (service.key.clone(), json!({"build": build}))).collect();
    let names: Vec<String> = overrides.keys().cloned().collect();
    let changes =
        ComposeChanges { skips_dependencies: true, overrides: Some(json!({"services": overrides})) };
    let mut files = target.files()?;
    files.change(&changes);
    files.request.skips_mounts = true;
    files.request.builds = mill_compose::BuildPolicy::Always;
    let mut deployment = FileArgs::default().read_compose(files, &names, target.invocation).await?.deployment;
    deployment.request.file_images.clear();
    let api = target.invocation.api()?;
    let options = BuildOptions { build: true, reuses_latest: true, ..BuildOptions::default() };
    let stores = target.invocation.shell().image_stores();
    let builds = PendingBuilds::find(&api, &stores, &deployment, options).await?;
    builds.add_to(&mut deployment.request);

    let purpose = Purpose::Build { shows_output: !args.quiet };
    let run = async |ui: &mut Ui<'_>| image::build::run(ui, &api, builds, &mut deployment, purpose).await;
    interruptible(Box::pin(on_stderr(ui, run))).await?;

    // The next `up` takes the image that was pulled or built last.
    let mut images = deployment.request.images;
    let last = deployment.compose.as_ref().map(|project| &project.model.deployed().images);
    images.retain(|name, built| {
        built.registry == CLUSTER_REGISTRY
            && last.and_then(|it| it.get(name)).is_some_and(|it| it.registry != CLUSTER_REGISTRY)
    });
    if !images.is_empty() {
        api.call(PULL, &target.project, &ServiceImages { images }).await?;
    }
    Ok(())
}
