//! Implements `mill volume backup`, `backups` and `restore`, and `mill backup verify`.

use std::time::SystemTime;

use clap::Args;
use mill_api::backups::StoredBackup;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_api::{Api, volumes};
use mill_model::text::{short_id, space};
use mill_model::{Bytes, NodeName, VolumeId};

use super::restore_all::{self, Restore};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::logs::{Moment, parse_moment};
use crate::source::name_args::{VolumeOrAll, VolumeSelection};
use crate::storage::volumes::backups::stored;
use crate::storage::volumes::recovery::warn_of_later_tasks;
use crate::storage::volumes::transfer::{finish, say_secrets};
use crate::ui::Ui;

/// Restore a volume from a backup
///
/// Restores into a new volume while the services keep running, then restarts them with the restored data. The old data
/// is kept for a day, for `mill volume revert`. The volume doesn't have to exist, and the backup can come from another
/// volume or cluster.
///
/// The other volumes that were saved at the same instant are restored too, because a database needs all of its volumes.
/// `--all` restores each volume that the project had at the time of its latest backup, or at the time of `--at`. A project
/// that isn't deployed also gets its deleted secrets back.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    volumes: VolumeOrAll,

    /// Backup ID from `mill volume backups` (default: the volume's latest)
    #[arg(long, value_name = "BACKUP", conflicts_with = "all")]
    from: Option<String>,

    /// Use the last backups up to this time, such as `2d` or `2026-01-02T13:23`. A date alone means its beginning
    #[arg(long, value_name = "TIME", value_parser = parse_moment, conflicts_with = "from")]
    at: Option<Moment>,

    /// Volume size, such as 10G (default: taken from the existing volume, its config or the backup)
    #[arg(long, conflicts_with = "all")]
    size: Option<Bytes>,

    /// Node for a volume that has none yet (default: the eligible node with the most free memory)
    #[arg(long)]
    node: Option<NodeName>,

    /// Restore only this volume, without the others that were saved at the same instant
    #[arg(long, conflicts_with = "all")]
    only: bool,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

impl RestoreArgs {
    fn request(&self) -> TransferRequest {
        TransferRequest {
            kind: TransferKind::Restore,
            node: self.node.clone(),
            size: self.size,
            backup: self.from.clone(),
            together: !self.only,
            except: vec![],
            displaces: false,
            only_new: false,
            clean_task: None,
        }
    }
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &RestoreArgs,
) -> Result<(), CliError> {
    let at = args.at.map(|at| at.time(SystemTime::now()));
    match args.volumes.resolve(invocation)? {
        VolumeSelection::One(id) => {
            let mut request = args.request();
            if let Some(at) = at {
                request.backup = Some(restore_all::backup_at(ui, api, &id, at).await?);
            }
            restore(ui, api, &id, request, args.yes).await
        }
        VolumeSelection::All(project) => {
            Restore { project: &project, at, node: args.node.clone(), yes: args.yes }.run(ui, api).await
        }
    }
}

pub(super) async fn restore(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    mut request: TransferRequest,
    yes: bool,
) -> Result<(), CliError> {
    let all = stored(ui, api).await?;
    let is_meant = |backup: &&StoredBackup| match &request.backup {
        Some(named) => backup.volume.is_some() && backup.id.starts_with(named),
        None => backup.latest && backup.volume.as_ref() == Some(id),
    };
    let [StoredBackup { id: backup, volume: Some(volume), at, with, bytes, .. }] =
        all.iter().filter(is_meant).collect::<Vec<_>>()[..]
    else {
        let what = request
            .backup
            .map_or_else(|| format!("of `{id}`"), |named| format!("of a volume matching `{named}`"));
        return Err(CliError::new(Exit::Failed, format!("the store has no backup {what}"))
            .hint("`mill volume backups` lists them"));
    };
    let source = format!("the backup {} of {volume} from {at}", short_id(backup));
    request.together &= volume == id && !with.is_empty();
    let mut replaced = vec![id.clone()];
    if request.together {
        replaced.extend(with.iter().map(|name| VolumeId::new(&id.project, name)));
    }
    let existing = api.volumes().await?;
    let name_of = |volume: &volumes::Volume| {
        volume
            .directory
            .as_ref()
            .map_or_else(|| volume.id().to_string(), |path| format!("{} ({path})", volume.id()))
    };
    let names: Vec<String> =
        existing.iter().filter(|volume| replaced.contains(&volume.id())).map(name_of).collect();
    warn_of_later_tasks(ui, api, &id.project, *at).await?;
    if !names.is_empty() {
        let others = if request.together { ", and the others from the same point in time" } else { "" };
        ui.confirm(
            &format!(
                "Replace all files in the volume {} by {source} ({}){others}?",
                names.join(" and "),
                space(bytes.0)
            ),
            yes,
        )?;
    }
    request.backup = Some(backup.clone());
    let begun = api.call(BEGIN, id, &request).await?;
    ui.say(&format!("reading {source} on {}", begun.to))?;
    say_secrets(ui, &begun)?;
    finish(ui, api, id, begun).await
}
