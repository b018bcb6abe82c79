//! Implements the `mill backup now` command.

use clap::Args;
use mill_api::Api;
use mill_api::volumes::{GET, Volume};
use mill_model::{ProjectName, Timestamp};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::names::parse_project;
use crate::storage::volumes::backups::back_up;
use crate::ui::Ui;

/// Back up all volumes and project directories now
///
/// Runs `mill volume backup` for each, and continues after a failure. Skips previews, and volumes with the schedule `never`.
#[derive(Debug, Args)]
pub(super) struct NowArgs {
    /// Back up only this project
    #[arg(short, long, value_name = "NAME", value_parser = parse_project)]
    pub(super) project: Option<ProjectName>,
    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, project: Option<&ProjectName>) -> Result<(), CliError> {
    let api = &api.clone().consistent();
    let mut volumes = api.volumes().await?;
    volumes.retain(|volume| project.is_none_or(|name| *name == volume.project));
    let left_out = warn_of_unmounted_directories(ui, api, &volumes).await?;
    volumes.retain(Volume::expects_backup);
    if volumes.is_empty() {
        return Err(CliError::new(Exit::Failed, "there is no volume to back up")
            .hint("`mill volume list` shows the volumes"));
    }

    let mut failures = vec![];
    // A backup includes the other volumes of its services, which then have its time.
    let mut saved_at = vec![];
    for id in volumes.iter().map(Volume::id) {
        let last = async || -> Option<Timestamp> { api.call(GET, &id, &()).await.ok()?.backup?.last_at };
        if last().await.is_some_and(|at| saved_at.contains(&at)) {
            continue;
        }
        match back_up(ui, api, &id).await {
            Ok(()) => saved_at.extend(last().await),
            Err(error) if error.exit == Exit::Interrupted => {
                return Err(error.because("the remaining volumes weren't backed up"));
            }
            Err(error) => failures.push((id, error)),
        }
    }

    if failures.is_empty() {
        // A project that was retired long ago mustn't fail the backup of all others.
        return match project.filter(|_| left_out > 0) {
            Some(project) => {
                Err(CliError::new(Exit::Failed, format!("the backup of {project} is incomplete"))
                    .because("its directories aren't backed up while it is down")
                    .hint("deploy it, run `mill stop`, and repeat the command"))
            }
            None => Ok(()),
        };
    }
    let message = format!("{} of {} volumes weren't backed up", failures.len(), volumes.len());
    let mut summary = CliError::new(Exit::Failed, message);
    for (id, error) in failures {
        // The cluster's refusals don't all name the volume.
        let line = error.in_a_line();
        let is_named = line.contains(&id.to_string());
        summary = summary.because(if is_named { line } else { format!("{id}: {line}") });
    }
    Err(summary.hint("fix the causes, and run the command again"))
}

/// Names and counts the directories of projects that are down. Their backups would be older than those of the projects' volumes.
async fn warn_of_unmounted_directories(
    ui: &mut Ui<'_>,
    api: &Api,
    volumes: &[Volume],
) -> Result<usize, CliError> {
    let mut count = 0;
    let services = api.services().await?;
    let is_down = |volume: &&Volume| services.iter().all(|it| it.workload.project != volume.project);
    for volume in volumes.iter().filter(|it| !it.deleted && !it.expects_backup()).filter(is_down) {
        if let Some(path) = &volume.directory {
            ui.say(&format!(
                "warning: {path} isn't backed up, because {} is down; deploy it, and use `mill stop` instead",
                volume.project
            ))?;
            count += 1;
        }
    }
    Ok(count)
}
