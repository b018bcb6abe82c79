//! Implements the `mill down` command.

use std::collections::BTreeSet;

use clap::Args;
use mill_api::Api;
use mill_api::deploys::{REMOVE, RemoveRequest};
use mill_api::names::in_mill;
use mill_api::projects::{PURGE, Project};
use mill_api::volumes::Volume;
use mill_model::route::ANY_HOST;
use mill_model::{ProjectName, VolumeId, WorkloadName};

use super::compose::identity;
use super::config_file::SourceArgs;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::exit::Exit;
use super::follow;
use super::invocation::Invocation;
use super::stop::GraceOption;
use super::ui::{Ui, count};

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
    /// confirmation. Backups are kept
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
    crate::target_line::announce(ui, Some(&project))?;
    if let Some(model) = &files.compose {
        identity::confirm(ui, &project, model, args.yes)?;
    }
    if args.purge {
        return purge(ui, &api, &project, args).await;
    }
    if !args.services.is_empty() {
        let services = args.services.iter().map(|name| {
            in_mill(name)
                .parse()
                .map_err(|error| CliError::usage(format!("`{name}` isn't a service name")).source(&error))
        });
        let request =
            RemoveRequest { services: services.collect::<Result<_, _>>()?, grace: args.grace.get() };
        confirm_outage(ui, invocation, &project, &request.services, args.yes).await?;
        return remove(ui, &api, &project, &request).await;
    }
    let is_deleted =
        |id: &VolumeId| args.volumes && files.volumes.as_ref().is_none_or(|own| own.contains(&id.name));
    let (directories, own) = volumes_of(&api, &project).await?;
    let (volumes, kept): (Vec<_>, Vec<_>) = own.into_iter().partition(is_deleted);
    if volumes.is_empty() {
        confirm_outage(ui, invocation, &project, &BTreeSet::new(), args.yes).await?;
    } else {
        ui.confirm(&format!("Stop {project}, and delete all data in {}?", listed(&volumes)), args.yes)?;
    }
    remove(ui, &api, &project, &RemoveRequest { services: [].into(), grace: args.grace.get() }).await?;
    for volume in &volumes {
        let deleted = api.delete_volume(volume).await?;
        ui.say(&format!("{} removes the data of {volume}", deleted.node))?;
    }
    // This removes only their records. As with Docker, the files stay.
    for directory in directories.iter().filter(|_| args.volumes) {
        api.delete_volume(directory).await?;
    }
    match kept.first() {
        None => Ok(()),
        Some(first) if args.volumes => ui.say(&format!(
            "kept, because they aren't declared volumes of this file's active services: {}; `mill volume delete {first}` deletes one",
            listed(&kept)
        )),
        Some(_) => ui.say(&format!("kept: {}; `mill down --volumes` deletes the data", listed(&kept))),
    }
}

/// Asks a person before the routes of some services, or else of all, go offline in a remote cluster. Scripts aren't asked.
pub(super) async fn confirm_outage(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    project: &ProjectName,
    services: &BTreeSet<WorkloadName>,
    yes: bool,
) -> Result<(), CliError> {
    if yes || ui.asks.is_none() || !invocation.connection().is_remote() {
        return Ok(());
    }
    let mut routes = invocation.api()?.routes().await?;
    routes.retain(|it| {
        it.service.project == *project && (services.is_empty() || services.contains(&it.service.name))
    });
    let hosts: BTreeSet<&str> = routes
        .iter()
        .map(|route| if route.host == ANY_HOST { "the default site" } else { &route.host })
        .collect();
    if hosts.is_empty() {
        return Ok(());
    }
    ui.confirm(&format!("Take {} offline?", Vec::from_iter(hosts).join(", ")), false)
}

async fn purge(ui: &mut Ui<'_>, api: &Api, project: &ProjectName, args: &DownArgs) -> Result<(), CliError> {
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
    ui.confirm(&format!("Delete {project} with its secrets, images and certificates{data}?"), args.yes)?;
    remove(ui, api, project, &RemoveRequest { services: [].into(), grace: args.grace.get() }).await?;
    let purged = api.call(PURGE, project, &()).await?;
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

/// Removes services, or the whole project. It is no error if the project isn't deployed.
pub(super) async fn remove(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    request: &RemoveRequest,
) -> Result<(), CliError> {
    let is_deployed = |known: &Project| known.services + known.tasks > 0 || known.deploying.is_some();
    if !api.projects().await?.iter().any(|known| known.name == *project && is_deployed(known)) {
        return ui.say(&format!("{project} isn't deployed"));
    }
    let deploy = match request {
        // Nodes of earlier versions have only this route.
        RemoveRequest { services, grace: None } if services.is_empty() => api.undeploy(project).await?,
        _ => api.call(REMOVE, project, request).await?,
    };
    follow::begun(ui, api, &deploy, false).await
}

fn listed(volumes: &[VolumeId]) -> String {
    volumes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the project's directories, and its other volumes.
pub(super) async fn volumes_of(
    api: &Api,
    project: &ProjectName,
) -> Result<(Vec<VolumeId>, Vec<VolumeId>), CliError> {
    let mut all = api.volumes().await?;
    all.retain(|volume| volume.project == *project && !volume.deleted);
    let ids = |are_directories| {
        all.iter().filter(|it| it.directory.is_some() == are_directories).map(Volume::id).collect()
    };
    Ok((ids(true), ids(false)))
}
