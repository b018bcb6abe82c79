//! Implements `mill volume backup`, `backups` and `restore`, and `mill backup verify`.

use clap::Args;
use mill_api::backups::{LIST, REQUEST, StoredBackup};
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_api::{Api, volumes};
use mill_model::text::{short_id, space};
use mill_model::{Bytes, NodeName, VolumeId};
use tokio::time::sleep;

use super::transfer::{LOOK_EVERY, finish, follow, request};
use crate::cli::connection::ConnectionArgs;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::follow::interrupted;
use crate::cli::ui::{Align, Table, Terminal, Ui, age, duration};

/// List the backups in the store
#[derive(Debug, Args)]
pub(in crate::cli) struct ListArgs {
    /// Filter by volume, as `PROJECT/NAME`
    volume: Option<VolumeId>,

    #[command(flatten)]
    pub(in crate::cli) reach: ConnectionArgs,
}

/// Restore a volume from a backup
///
/// Restores into a new volume while the services keep running, then restarts them with the restored data. The old data
/// is kept for a day, for `mill volume revert`. The volume doesn't have to exist, and the backup can come from another
/// volume or cluster.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// The volume, as `PROJECT/NAME`
    pub(super) volume: VolumeId,

    /// Backup ID from `mill volume backups` (default: the volume's latest)
    #[arg(long, value_name = "BACKUP")]
    from: Option<String>,

    /// Volume size, such as 10G (default: taken from the existing volume, its config or the backup)
    #[arg(long)]
    size: Option<Bytes>,

    /// Node for a volume that has none yet (default: the eligible node with the most free memory)
    #[arg(long)]
    node: Option<NodeName>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

/// Verify backups by reading them in full, and report the time taken
#[derive(Debug, Args)]
pub(in crate::cli) struct VerifyArgs {
    /// Volume to verify, as `PROJECT/NAME` (default: all volumes with a backup)
    volume: Option<VolumeId>,

    /// Backup ID from `mill volume backups` (default: the volume's latest)
    #[arg(long, value_name = "BACKUP", requires = "volume")]
    from: Option<String>,

    #[command(flatten)]
    pub(in crate::cli) reach: ConnectionArgs,
}

impl RestoreArgs {
    pub(super) fn request(&self) -> TransferRequest {
        TransferRequest {
            kind: TransferKind::Restore,
            node: self.node.clone(),
            size: self.size,
            backup: self.from.clone(),
        }
    }
}

pub(super) async fn back_up(ui: &mut Ui<'_>, api: &Api, id: &VolumeId) -> Result<(), CliError> {
    api.call(REQUEST, id, &()).await?;
    ui.say(&format!("backing up {id}"))?;
    let api = api.clone().consistent();
    let outcome = async {
        loop {
            match api.call(volumes::GET, id, &()).await.map(|volume| volume.backup.unwrap_or_default()) {
                Ok(status) if !status.requested => return Ok(status),
                Err(error) if !error.is_transient() => return Err(error),
                _ => sleep(2 * LOOK_EVERY).await,
            }
        }
    };
    let status = tokio::select! {
        status = outcome => status?,
        () = interrupted() => {
            return Err(CliError::new(Exit::Interrupted, "the backup continues in the background").hint("`mill volume list` shows its outcome"));
        }
    };
    match (&status.failure, &status.last) {
        (None, Some(last)) => ui.answer(&status, |_, _| format!("{id} is backed up as {}\n", short_id(last))),
        (failure, _) => Err(CliError::new(Exit::Failed, format!("{id} wasn't backed up"))
            .because(failure.as_deref().unwrap_or("the cluster's backup store has changed"))
            .hint("its earlier backups are still there")),
    }
}

pub(in crate::cli) async fn list(ui: &mut Ui<'_>, api: &Api, args: &ListArgs) -> Result<(), CliError> {
    let mut all = api.call(LIST, &(), &()).await?;
    all.retain(|backup| args.volume.is_none() || backup.volume == args.volume);
    all.sort_by(|one, other| one.volume.cmp(&other.volume));
    ui.list(&all, "no backups; create one with `mill volume backup VOLUME`, or schedule them with `backup` in the volume's config", render)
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

pub(super) async fn restore(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    mut request: TransferRequest,
    yes: bool,
) -> Result<(), CliError> {
    let all = api.call(LIST, &(), &()).await?;
    let is_meant = |backup: &&StoredBackup| match &request.backup {
        Some(named) => backup.volume.is_some() && backup.id.starts_with(named),
        None => backup.latest && backup.volume.as_ref() == Some(id),
    };
    let [StoredBackup { id: backup, volume: Some(volume), at, .. }] =
        all.iter().filter(is_meant).collect::<Vec<_>>()[..]
    else {
        let what = request
            .backup
            .map_or_else(|| format!("of `{id}`"), |named| format!("of a volume that `{named}` names"));
        return Err(CliError::new(Exit::Failed, format!("the store has no backup {what}"))
            .hint("`mill volume backups` lists them"));
    };
    let source = format!("the backup {} of {volume} from {at}", short_id(backup));
    if api.volumes().await?.iter().any(|volume| volume.id() == *id) {
        ui.confirm(&format!("Replace all files in the volume {id} by {source}?"), yes)?;
    }
    request.backup = Some(backup.clone());
    let begun = api.call(BEGIN, id, &request).await?;
    ui.say(&format!("reading {source} on {}", begun.to))?;
    finish(ui, api, id, begun).await
}

pub(in crate::cli) async fn verify(ui: &mut Ui<'_>, api: &Api, args: &VerifyArgs) -> Result<(), CliError> {
    let volumes: Vec<VolumeId> = match &args.volume {
        Some(volume) => vec![volume.clone()],
        None => api
            .call(LIST, &(), &())
            .await?
            .into_iter()
            .filter(|backup| backup.latest)
            .filter_map(|backup| backup.volume)
            .collect(),
    };
    if volumes.is_empty() {
        return Err(CliError::new(Exit::Failed, "the store has no backup of a volume")
            .hint("`mill volume backup VOLUME` makes one"));
    }
    for id in &volumes {
        let begun = api
            .call(BEGIN, id, &TransferRequest { backup: args.from.clone(), ..request(TransferKind::Verify) })
            .await?;
        let done = follow(ui, api, id, begun).await?;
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
    Ok(())
}
