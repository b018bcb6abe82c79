//! Implements the `mill image` command.

use clap::{Args, Subcommand};
use mill_api::images::Image;
use mill_config::authoring::likeness;
use mill_local::builder::BuilderImage;
use mill_local::image::LocalImage;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ImageRef, Workload};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::ProjectHere;
use crate::storage::image::copies::await_copies;
use crate::storage::image::destination::Destination;
use crate::storage::image::push::Upload;
use crate::storage::image::steps::Steps;
use crate::storage::image::{in_builder, open};
use crate::ui::{Align, Colour, Table, Terminal, Ui, age, transfer};

/// Digits of a digest that are shown.
const DIGITS: usize = 12;

/// Manage images stored in the cluster
///
/// The cluster stores each image on two nodes, so no registry is needed. It keeps the last five versions of each name,
/// and any version that is in use or that a rollback may need.
#[derive(Debug, Args)]
pub(crate) struct ImageArgs {
    #[command(subcommand)]
    command: ImageCommand,
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// Upload an image to the cluster
    ///
    /// Prints the image name to use in config files. Only missing layers are uploaded. The next push resumes an
    /// interrupted upload.
    Push(PushArgs),
    /// List images and the nodes that store them
    #[command(alias = "ls")]
    List(ConnectionArgs),
    /// Delete unused images
    #[command(alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
struct PushArgs {
    /// A `docker save` archive, an OCI layout, `-` for stdin, or a local Docker, Podman or Buildah image
    source: String,

    /// Name in the cluster: `web`, `web:v2` or `shop/web:v2` (default: the image's name, in the current directory's
    /// project)
    name: Option<String>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Image to delete: `shop/web` (all versions), `shop/web:v2`, or `shop/web@4f2a` (digest prefix)
    name: String,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl ImageArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            ImageCommand::Push(args) => &args.reach,
            ImageCommand::List(reach) => reach,
            ImageCommand::Delete(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &ImageArgs) -> Result<(), CliError> {
    match &args.command {
        ImageCommand::Push(args) => push(ui, invocation, args).await,
        ImageCommand::List(_) => ui.list(
            &invocation.api()?.images().await?.images,
            "no images; `mill up` and `mill image push` upload them",
            render,
        ),
        ImageCommand::Delete(args) => delete(ui, invocation, args).await,
    }
}

async fn push(ui: &mut Ui<'_>, invocation: &Invocation, args: &PushArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let named = args.name.as_deref().map(|name| target(invocation, name)).transpose()?;
    let known = api.images().await?;
    let source = match in_builder(&args.source, &known.platform).await {
        Some(stored) => PushSource::Builder(stored),
        None => PushSource::Archive(open(&args.source, &known.platform).await?),
    };
    let own = match &source {
        PushSource::Builder(_) => Some(&args.source),
        PushSource::Archive(image) => image.name.as_ref(),
    };
    let own = own.and_then(|name| name.rsplit('/').next());
    let own = own
        .map(|name| name.split_once(':').unwrap_or((name, "latest")))
        .and_then(|(name, tag)| Some(format!("{}:{tag}", likeness(name)?)));
    let (repository, name) = match (named, own) {
        (Some(named), _) => named,
        (None, Some(own)) => target(invocation, &own)?,
        (None, None) => {
            return Err(CliError::usage("the image has no name")
                .hint(format!("give it one: `mill image push {} shop/web`", args.source)));
        }
    };
    crate::ui::target_line::announce(ui, Some(&repository.project))?;
    let mut steps = Steps::new(ui, repository.name.as_str().len());
    let mut to = Destination::choose(api, &known, repository);
    let exported = match source {
        PushSource::Builder(stored) => to.export_missing(&stored).await?,
        PushSource::Archive(image) => Some(image),
    };
    let image = match exported {
        Some(image) => image,
        None => open(&args.source, &known.platform).await?,
    };
    let upload = Upload { to, tag: name.reference(), source: None };
    let sent = upload.send(ui, &mut steps, &image).await?;
    await_copies(ui, &mut steps, api, &sent).await?;
    ui.answer(&serde_json::json!({ "image": sent }), |_, _| format!("{name}\n"))
}

enum PushSource {
    Builder(BuilderImage),
    Archive(LocalImage),
}

/// Reads `web`, `shop/web:v2` or `mill.local/shop/web`.
fn target(invocation: &Invocation, name: &str) -> Result<(Workload, ImageRef), CliError> {
    let short = name.strip_prefix(CLUSTER_REGISTRY).and_then(|rest| rest.strip_prefix('/')).unwrap_or(name);
    let whole = match short.contains('/') {
        true => short.to_owned(),
        false => {
            let project = ProjectHere::find(invocation)?.name(|_| true);
            let unknown = || {
                CliError::usage("which project?")
                    .because("an image belongs to a project, and there is no config file here")
                    .hint(format!("name it: `shop/{short}`"))
            };
            format!("{}/{short}", project.ok_or_else(unknown)?)
        }
    };
    let image =
        format!("{CLUSTER_REGISTRY}/{whole}").parse::<ImageRef>().ok().filter(|image| image.digest.is_none());
    image.and_then(|image| Some((image.pushed_repository()?, image))).ok_or_else(|| {
        CliError::usage(format!("`{name}` isn't a valid name for a cluster image"))
            .because("the project and the name may contain lower-case letters, digits and `-`")
            .hint("for example `shop/web:v2`")
    })
}

async fn delete(ui: &mut Ui<'_>, invocation: &Invocation, args: &DeleteArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let (name, digits) = args
        .name
        .split_once('@')
        .map_or((args.name.as_str(), ""), |(name, digest)| (name, digest.trim_start_matches("sha256:")));
    let (repository, wanted) = target(invocation, name)?;
    crate::ui::target_line::announce(ui, Some(&repository.project))?;
    let mut images = api.images().await?.images;
    images.retain(|image| {
        let has_tag = !name.contains(':') || image.tags.iter().any(|tag| tag == wanted.reference());
        image
            .image
            .pushed_id()
            .is_some_and(|id| id.repository == repository && id.digest.hex().starts_with(digits))
            && has_tag
    });
    let refused = |message| CliError::new(Exit::Refused, message);
    if images.is_empty() {
        return Err(refused(format!("the cluster has no image `{}`", args.name))
            .hint("`mill image list` lists the images"));
    }
    if let Some(user) = images.iter().find_map(|image| image.used_by.first()) {
        return Err(refused(format!("`{}` is used by {user}", args.name))
            .hint(format!("`mill down` first, or name an unused version: `{repository}@DIGEST`")));
    }
    ui.confirm(
        &format!(
            "Delete {} of {repository}? No registry has them.",
            crate::ui::count(images.len(), "version")
        ),
        args.yes,
    )?;
    for id in images.iter().filter_map(|image| image.image.pushed_id()) {
        api.delete_image(&id).await?;
        ui.say(&format!("deleted {repository}@{:.DIGITS$}", id.digest.hex()))?;
    }
    ui.answer(&images, |_, _| String::new())
}

fn render(images: &[Image], terminal: &Terminal) -> String {
    let left = |head| (head, Align::Left);
    let mut table = Table::new([
        left("IMAGE"),
        left("TAGS"),
        left("DIGEST"),
        ("SIZE", Align::Right),
        left("NODES"),
        left("USED BY"),
        left("PUSHED"),
    ])
    .spare(&["PUSHED"]);
    for image in images {
        let nodes = image
            .nodes
            .iter()
            .map(ToString::to_string)
            .chain(image.nodes_down.iter().map(|node| format!("{node} (down)")));
        let nodes = nodes.collect::<Vec<_>>().join(", ");
        let row = table
            .row()
            .cell(format!("{CLUSTER_REGISTRY}/{}", image.image.repository))
            .cell(image.tags.join(", "));
        row.cell(format!("{:.DIGITS$}", image.image.digest.as_ref().map_or("", |digest| digest.hex())))
            .cell(transfer(image.bytes.0));
        match image.nodes.is_empty() {
            true => row.painted(Colour::Red, if nodes.is_empty() { "none".to_owned() } else { nodes }),
            false => row.cell(nodes),
        };
        row.cell(image.used_by.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
            .cell(age(image.pushed_at, terminal.now));
    }
    table.render(terminal)
}
