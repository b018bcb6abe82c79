//! Implements the `mill down` command.

use clap::Args;
use mill_api::Api;
use mill_api::names::in_mill;
use mill_api::projects::PURGE;
use mill_api::volumes::Volume;
use mill_model::VolumeId;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy;
use crate::deploy::down::{Down, volumes_of};
use crate::deploy::grace::GraceOption;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::SourceArgs;
use crate::storage::volumes::recovery::DeletedData;
use crate::ui::{Ui, count};

/// Stop and remove the current directory's project
///
/// Cancels any running deploy of the project. Volumes and secrets are kept for the next `mill up`. On a terminal,
/// it asks before it takes the routes of a remote cluster offline.
#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    /// Remove only these services, and keep their volumes
    #[arg(value_name = "SERVICE", conflicts_with_all = ["volumes", "purge"])]
    services: Vec<String>,

    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    grace: GraceOption,

    /// Also delete the volumes that the file declares for its active services, after confirmation. With `-p` and no `-f`, delete all of the
    /// project's volumes
    #[arg(short, long)]
    volumes: bool,

    /// Also delete all of the project's volumes, secrets, stored variables, images, certificates and history, after
    /// confirmation. Backups are kept, and with them the secrets and variables
    #[arg(long)]
    purge: bool,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    /// Ignored, for Compose compatibility: all of the project's services are always removed
    #[arg(long, hide = true)]
    remove_orphans: bool,

    /// Ignored, for Compose compatibility: use `mill image delete` to delete images
    #[arg(long, hide = true)]
    rmi: Option<String>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &DownArgs) -> Result<(), CliError> {
    let files = args.source.project_files(invocation, args.volumes).await?.ok_or_else(|| {
        CliError::usage("which project?")
            .because("there is no config file and no Compose file here")
            .hint("specify the project with `-p NAME`")
    })?;
    let api = invocation.api()?;
    let project = files.name;
    crate::ui::target_line::announce(ui, Some(&project))?;
    if let Some(model) = &files.compose {
        deploy::identity::confirm(ui, &project, model, args.yes)?;
    }
    let mut down = Down::whole(&project, args.grace.get());
    if args.purge {
        return purge(ui, &api, &down, args.yes).await;
    }
    if !args.services.is_empty() {
        let services = args.services.iter().map(|name| {
            in_mill(name)
                .parse()
                .map_err(|error| CliError::usage(format!("`{name}` isn't a service name")).source(&error))
        });
        down.services = Some(services.collect::<Result<_, _>>()?);
        down.confirm_outage(ui, invocation, args.yes).await?;
        return down.run(ui, &api).await;
    }
    let is_deleted =
        |id: &VolumeId| args.volumes && files.volumes.as_ref().is_none_or(|own| own.contains(&id.name));
    let (directories, own) = volumes_of(&api, &project).await?;
    let (volumes, kept): (Vec<_>, Vec<_>) = own.into_iter().partition(is_deleted);
    if volumes.is_empty() {
        down.confirm_outage(ui, invocation, args.yes).await?;
    } else {
        ui.confirm(&format!("Stop {project}, and delete all data in {}?", listed(&volumes)), args.yes)?;
    }
    down.volumes = volumes;
    down.volumes.extend(directories.into_iter().filter(|_| args.volumes));
    down.run(ui, &api).await?;
    match kept.first() {
        None => Ok(()),
        Some(first) if args.volumes => ui.say(&format!(
            "kept, because they aren't declared volumes of this file's active services: {}; `mill volume delete {first}` deletes one",
            listed(&kept)
        )),
        Some(first) if files.volumes.as_ref().is_some_and(|own| kept.iter().any(|id| !own.contains(&id.name))) => {
            ui.say(&format!("kept: {}; `mill volume delete {first}` deletes one", listed(&kept)))
        }
        Some(_) => ui.say(&format!("kept: {}; `mill down --volumes` deletes the data", listed(&kept))),
    }
}

async fn purge(ui: &mut Ui<'_>, api: &Api, down: &Down<'_>, yes: bool) -> Result<(), CliError> {
    let project = down.project;
    if api.project_state(project).await?.is_none_or(|state| state.lacks_private_mode) {
        return Err(CliError::new(
            Exit::Refused,
            "the cluster can't purge a project until all nodes are upgraded",
        )
        .hint("`mill down --volumes` deletes its volumes"));
    }
    let (_, volumes) = volumes_of(api, project).await?;
    let data =
        if volumes.is_empty() { String::new() } else { format!(", and all data in {}", listed(&volumes)) };
    ui.confirm(
        &format!(
            "Delete {project} with its images, its certificates, the secrets that no backup needs{data}?"
        ),
        yes,
    )?;
    down.remove_before_deletion(ui, api).await?;
    let mut in_cloud = api.volumes().await?;
    in_cloud.retain(|volume| volume.project == *project && volume.cloud.is_some() && !volume.deleted);

    let purged = api.call(PURGE, project, &()).await?;
    if let Some(first) = purged.kept_secrets.first() {
        ui.say(&format!(
            "kept {}, which backups of {project} may need; `mill secret delete {first}` deletes one",
            count(purged.kept_secrets.len(), "secret")
        ))?;
    }
    let destroyed = in_cloud.iter().map(Volume::id).collect();
    DeletedData { recoverable: purged.recoverable.clone(), destroyed }.explain(ui)?;
    ui.line(&purged, |purged, _| {
        let counts = [
            count(purged.volumes.len(), "volume"),
            count(purged.secrets.len(), "secret"),
            count(purged.images, "image"),
            count(purged.certificates.len(), "certificate"),
        ];
        format!("purged {project}: {}", counts.join(", "))
    })
}

fn listed(volumes: &[VolumeId]) -> String {
    volumes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
