//! Implements the `mill run` command.

use clap::Args;
use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::tasks::SpawnRequest;
use mill_model::image::ImageError;
use mill_model::{ImageRef, ProjectName, WorkloadName};

use super::attach;
use super::compose::ComposeFiles;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::run_target::{self, LocalProject};
use super::spawn::{ChangeArgs, begin, spawned};
use super::ui::Ui;

/// Run an image once, with its output here
///
/// What it writes to stdout and stderr is written there, byte by byte, and it waits for a slow reader; its exit code is
/// this command's, Mill's own failures being 125. Ctrl-C stops it, a second one leaves it to itself. It has no terminal and reads nothing:
/// `mill exec` gives a program both. It is listed as any task by `mill ps`, and never started again.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  mill run alpine -- echo hello\n  mill run -p shop -e TOKEN='${secret(api.token)}' example.com/report:v2 > report.csv\n  mill run --detach --timeout 6h registry.example.com/import:v3"
)]
pub(crate) struct RunArgs {
    /// Image or deployed service to run. The task gets the service's settings, without its ports and unshared volumes. For an
    /// image with the name of a service, add a tag: `redis:latest`
    #[arg(value_name = "IMAGE", value_parser = parse_target)]
    image: (String, ImageRef),

    /// Its arguments instead of the image's
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    command: Vec<String>,

    /// Return at once with its id
    #[arg(short, long)]
    detach: bool,

    /// Project of the task: secrets are this project's, and those who may deploy it may run the task [default:
    /// default]
    #[arg(short, long, value_name = "PROJECT")]
    project: Option<ProjectName>,

    /// Name of the task; by default that of its image
    #[arg(long, value_name = "NAME")]
    name: Option<WorkloadName>,

    #[command(flatten)]
    changes: ChangeArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &RunArgs) -> Result<(), CliError> {
    if args.detach {
        let task = begin(ui, api, &request(api, args).await?).await?;
        return spawned(ui, &task);
    }
    let attached = async {
        let task = begin(ui, api, &request(api, args).await?).await?;
        attach::to_the_end(ui, api, task).await
    };
    attached.await.map_err(attach::of_mill)
}

async fn request(api: &Api, args: &RunArgs) -> Result<SpawnRequest, CliError> {
    let (typed, image) = &args.image;
    let request = SpawnRequest {
        project: args.project.clone(),
        name: args.name.clone(),
        ..args.changes.request(&args.command)
    };
    let here = LocalProject::read(ComposeFiles::here(), typed);
    let deployed = if typed.contains(':') { vec![] } else { api.services().await? };
    let Some(service) = run_target::find_service(typed, args.project.as_ref(), &here, deployed)? else {
        return Ok(SpawnRequest { image: Some(image.clone()), ..request });
    };
    let (project, name) = (Some(service.workload.project), Some(service.workload.name));
    Ok(match service.kind {
        WorkloadKind::Service => SpawnRequest { project, service: name, ..request },
        WorkloadKind::Task => SpawnRequest { project, task: name, ..request },
    })
}

/// Keeps the text: `redis` may be a service, `redis:latest` isn't.
fn parse_target(text: &str) -> Result<(String, ImageRef), ImageError> {
    Ok((text.to_owned(), text.parse()?))
}
