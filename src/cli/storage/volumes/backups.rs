//! Backs volumes up, and lists and verifies their backups, for `mill volume` and `mill backup`.

use clap::Args;
use mill_api::backups::{BackupStatus, REQUEST, StoredBackup, VERIFY_STATE};
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_api::{Api, ClientError, Code, volumes};
use mill_model::VolumeId;
use mill_model::text::{short_id, space};
use mill_project::cluster::stored_backups;
use tokio::time::{Instant, sleep};

use super::transfer::{LOOK_EVERY, PROGRESS_EVERY, follow, request};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::VolumeArg;
use crate::ui::render::volumes::backup_progress;
use crate::ui::signals::interrupted;
use crate::ui::{Align, Table, Terminal, Ui, age, duration};

pub(crate) async fn back_up(ui: &mut Ui<'_>, api: &Api, id: &VolumeId) -> Result<(), CliError> {
    let (status, saved) = save(ui, api, id).await?;
    let others: String = saved.iter().map(|other| format!(", with {other}")).collect();
    let backup = short_id(status.last.as_deref().unwrap_or_default());
    ui.answer(&status, |_, _| format!("{id} is backed up as {backup}{others}\n"))
}

/// Makes a backup. Returns the volume's status, and the other volumes that were saved with it.
pub(crate) async fn save(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
) -> Result<(BackupStatus, Vec<VolumeId>), CliError> {
    // The request reports the errors.
    let previous = api.call(volumes::GET, id, &()).await.ok().and_then(|volume| volume.backup?.last);
    api.call(REQUEST, id, &()).await?;
    ui.say(&format!("backing up {id}"))?;
    let api = api.clone().consistent();
    let outcome = async {
        let mut said_at = Instant::now();
        loop {
            match api.call(volumes::GET, id, &()).await.map(|volume| volume.backup.unwrap_or_default()) {
                Ok(status) if !status.requested => return Ok::<_, CliError>(status),
                Ok(status) if said_at.elapsed() >= PROGRESS_EVERY => {
                    let waiting = || "waiting for another backup of the project".to_owned();
                    ui.say(&format!("{id}: {}", status.running.map_or_else(waiting, backup_progress)))?;
                    said_at = Instant::now();
                }
                Err(error) if !error.is_transient() => return Err(error.into()),
                _ => sleep(2 * LOOK_EVERY).await,
            }
        }
    };
    let status = tokio::select! {
        status = outcome => status?,
        () = interrupted() => {
            return Err(CliError::new(Exit::Interrupted, "the backup continues in the background")
                .hint(format!("`mill volume list` shows its progress; to cancel, run `mill volume cancel {id}`")));
        }
    };
    // Clusters before Mill 0.5 drop the request when the store is set.
    if status.failure.is_some() || status.last.is_none() || status.last == previous {
        return Err(CliError::new(Exit::Failed, format!("{id} wasn't backed up"))
            .because(status.failure.as_deref().unwrap_or("the cluster's backup store has changed"))
            .hint(format!("fix the cause, and run `mill volume backup {id}` again")));
    }
    if status.state_failed {
        ui.say("warning: the store lacks the cluster's current state or an image; `mill status` shows why")?;
    }
    let volumes = api.volumes().await.unwrap_or_default();
    let together = volumes.iter().filter(|volume| {
        volume.project == id.project && volume.backup.as_ref().is_some_and(|it| it.last_at == status.last_at)
    });
    let mut others = vec![];
    for volume in together {
        if let Some(pause) = volume.backup.as_ref().and_then(|it| it.long_pause.as_ref()) {
            ui.say(&format!("warning: {pause}"))?;
        }
        if volume.name != id.name {
            others.push(volume.id());
        }
    }
    Ok((status, others))
}

/// Lists the store, and shows the progress of a first listing.
pub(crate) async fn stored(ui: &mut Ui<'_>, api: &Api) -> Result<Vec<StoredBackup>, CliError> {
    stored_backups(api, |progress| ui.say(progress)).await
}

/// List the backups in the store
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Filter by volume, as `PROJECT/NAME` or `NAME`
    volume: Option<VolumeArg>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Verify backups by reading them in full, and report the time taken
///
/// Also checks that the data fits into its volume, and that the volume's node has the disk space for a restore.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Volume to verify, as `PROJECT/NAME` or `NAME` (default: all volumes with a backup, and the cluster state)
    volume: Option<VolumeArg>,

    /// Backup ID from `mill volume backups` (default: the volume's latest)
    #[arg(long, value_name = "BACKUP", requires = "volume")]
    from: Option<String>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn list(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &ListArgs,
) -> Result<(), CliError> {
    let volume = args.volume.as_ref().map(|volume| volume.resolve(invocation)).transpose()?;
    let mut all = stored(ui, api).await?;
    all.retain(|backup| volume.is_none() || backup.volume == volume);
    all.sort_by(|one, other| one.volume.cmp(&other.volume));
    let if_empty = match volume {
        Some(id) => format!("no backups of {id}; `mill volume backup {id}` makes one"),
        None => "no backups; `mill backup now` backs up all volumes".to_owned(),
    };
    ui.list(&all, &if_empty, render)
}

fn render(all: &[StoredBackup], terminal: &Terminal) -> String {
    let left = |head| (head, Align::Left);
    let mut table = Table::new([
        left("BACKUP"),
        left("OF"),
        left("TIME"),
        left("SAVED"),
        ("DATA", Align::Right),
        left("SERIES"),
    ]);
    for backup in all {
        let subject =
            backup.volume.as_ref().map_or_else(|| "the cluster's state".to_owned(), ToString::to_string);
        let row = table.row().cell(short_id(&backup.id)).cell(subject).cell(backup.at.to_string());
        row.cell(age(backup.at, terminal.now)).cell(space(backup.bytes.0)).cell(backup.series.clone());
    }
    table.render(terminal)
}

pub(crate) async fn verify(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &VerifyArgs,
) -> Result<(), CliError> {
    let all = stored(ui, api).await?;
    let volumes: Vec<VolumeId> = match &args.volume {
        Some(volume) => vec![volume.resolve(invocation)?],
        None => all.into_iter().filter(|backup| backup.latest).filter_map(|backup| backup.volume).collect(),
    };
    if volumes.is_empty() {
        return Err(CliError::new(Exit::Failed, "the store has no backup of a volume")
            .hint("`mill backup now` backs up all volumes"));
    }
    if args.volume.is_none() {
        warn_of_missing_backups(ui, api, &volumes).await?;
    }
    let mut failure = None;
    for id in &volumes {
        let begun = api
            .call(BEGIN, id, &TransferRequest { backup: args.from.clone(), ..request(TransferKind::Verify) })
            .await?;
        let done = match follow(ui, api, id, begun).await {
            Ok(done) => done,
            // One damaged backup says nothing about the others.
            Err(error) if error.exit == Exit::Failed => {
                if let Some(earlier) = failure.replace(error) {
                    let cause = earlier.because.first().map(|because| format!(": {}", because.reason));
                    ui.say(&format!("{}{}", earlier.message, cause.unwrap_or_default()))?;
                }
                continue;
            }
            Err(error) => return Err(error),
        };
        ui.line(&done, |done, _| {
            let (backup, took) = (
                done.backup.as_deref().unwrap_or_default(),
                done.ended_at.unwrap_or_default().since(done.begun_at),
            );
            format!(
                "{id}: the backup {} is intact; {} read {} in {}",
                short_id(backup),
                done.to,
                space(done.bytes.0),
                duration(took)
            )
        })?;
    }
    let of_state = if args.volume.is_none() { verify_state(ui, api).await } else { Ok(()) };
    failure.map_or(of_state, Err)
}

/// Without the state, a lost cluster returns with neither its configs nor its secrets.
async fn verify_state(ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
    match api.call(VERIFY_STATE, &(), &()).await {
        Ok(state) => ui.say(&format!("the backup {} of the cluster's state is intact", short_id(&state.id))),
        // Only an admin may read it, and nodes before Mill 0.5 lack the route.
        Err(ClientError::Refused(error)) if matches!(error.code, Code::Forbidden | Code::NotFound) => {
            ui.say("the backup of the cluster's state wasn't read, because that needs an admin and Mill 0.5")
        }
        Err(error) => Err(CliError { exit: Exit::Failed, ..error.into() }),
    }
}

/// Names the volumes that aren't among `saved`, so that a successful check isn't taken to cover them.
async fn warn_of_missing_backups(ui: &mut Ui<'_>, api: &Api, saved: &[VolumeId]) -> Result<(), CliError> {
    let volumes = api.volumes().await?;
    let expected = volumes.iter().filter(|volume| volume.expects_backup()).map(volumes::Volume::id);
    for id in expected.filter(|id| !saved.contains(id)) {
        ui.say(&format!("warning: {id} has no backup to verify; `mill volume backup {id}` makes one"))?;
    }
    Ok(())
}
