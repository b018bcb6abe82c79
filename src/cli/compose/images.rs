//! Implements the commands `mill compose pull` and `build`.

use std::collections::BTreeMap;

use clap::Args;
use mill_api::deploys::{PULL, ServiceImages};
use mill_compose::ServiceSummary;
use mill_model::ImageRef;
use serde_json::{Map, json};

use super::{Target, find_service, on_stderr};
use crate::config_file::{ComposeChanges, FileArgs};
use crate::error::CliError;
use crate::exec::variables;
use crate::image::{self, PendingBuilds};
use crate::ui::Ui;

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

    /// Ignored: images that are built are never pulled
    #[arg(long, hide = true, aliases = ["parallel", "no-parallel"], action = clap::ArgAction::Count)]
    ignore_buildable: u8,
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

    /// Ignored: these only affect Docker's own output and speed
    #[arg(short, long, hide = true, aliases = ["parallel", "force-rm", "compress"], action = clap::ArgAction::Count)]
    quiet: u8,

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
    let is_built = |service: &ServiceSummary| {
        let builds = |other: &ServiceSummary| {
            other.is_built && matches!(other.pull_policy.as_str(), "" | "build" | "never")
        };
        service.image.is_empty()
            || target.services.iter().any(|other| other.image == service.image && builds(other))
    };
    let mut images = BTreeMap::new();
    for service in selected(target, &args.services, args.include_deps).await? {
        if !is_built(&service) && service.pull_policy != "never" {
            let image = service.image.parse::<ImageRef>();
            let wrong = |error| {
                CliError::usage(format!("the image of {} has an invalid name", service.key)).source(&error)
            };
            images.insert(service.name.clone(), image.map_err(wrong)?);
        }
    }
    let requests: Vec<BTreeMap<_, _>> = match args.ignore_pull_failures {
        true => images.into_iter().map(|image| [image].into()).collect(),
        false => vec![images],
    };
    for images in requests {
        match api.call(PULL, &target.project, &ServiceImages { images }).await.map_err(CliError::from) {
            Ok(_) if args.quiet => {}
            Ok(pulled) => pulled
                .images
                .iter()
                .try_for_each(|(name, image)| ui.say(&format!("{}: {image}", target.key(name))))?,
            Err(error) if args.ignore_pull_failures => ui.say(&format!("warning: {}", error.in_a_line()))?,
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
    let mut build = Map::from_iter([("args".to_owned(), json!(variables(&args.build_arg)))]);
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
    let mut deployment = FileArgs::default().read_compose(files, &names, target.invocation).await?;
    deployment.request.file_images.clear();
    let api = target.invocation.api()?;
    let builds = PendingBuilds::find(&api, &mut deployment, &image::BuildArgs::forced()).await?;
    on_stderr(ui, async |ui| builds.run(ui, &api, &mut deployment).await).await
}
