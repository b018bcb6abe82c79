//! Implements the `mill down` command.

use clap::Args;
use mill_api::Api;
use mill_model::{ProjectName, VolumeId};

use super::config_file::SourceArgs;
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::follow;
use super::ui::Ui;

/// Stop and remove the project of the file here
///
/// Its volumes and secrets are kept, and the next `mill up` finds them.
#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    source: SourceArgs,

    /// Delete its volumes too, after listing them and asking
    #[arg(short, long)]
    volumes: bool,

    /// Skip that question
    #[arg(short, long)]
    yes: bool,

    /// Taken for scripts of Compose: every service of the project is removed
    #[arg(long, hide = true)]
    remove_orphans: bool,

    /// Taken for scripts of Compose: `mill image delete` deletes images
    #[arg(long, hide = true)]
    rmi: Option<String>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, args: &DownArgs) -> Result<(), CliError> {
    let project = args.source.whose()?.ok_or_else(|| {
        CliError::usage("which project?")
            .because("there is no config file and no Compose file here")
            .hint("`-p NAME` names one")
    })?;
    let api = args.reach.api()?;
    let volumes = volumes_of(&api, &project).await?;
    let listed = volumes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if args.volumes && !volumes.is_empty() {
        ui.confirm(&format!("Stop {project}, and delete all data in {listed}?"), args.yes)?;
    }
    let is_deployed =
        |known: &mill_api::projects::Project| known.services + known.tasks > 0 || known.deploying.is_some();
    match api.projects().await?.iter().any(|known| known.name == project && is_deployed(known)) {
        true => follow::begun(ui, &api, &api.undeploy(&project).await?, false).await?,
        false => ui.say(&format!("{project} isn't deployed"))?,
    }
    if !args.volumes && !volumes.is_empty() {
        return ui.say(&format!("kept: {listed}; `mill down --volumes` deletes the data"));
    }
    for volume in &volumes {
        let deleted = api.delete_volume(volume).await?;
        ui.say(&format!("{} removes the data of {volume}", deleted.node))?;
    }
    Ok(())
}

async fn volumes_of(api: &Api, project: &ProjectName) -> Result<Vec<VolumeId>, CliError> {
    let own = api.volumes().await?.into_iter().filter(|volume| volume.project == *project && !volume.deleted);
    Ok(own.map(|volume| volume.id()).collect())
}
