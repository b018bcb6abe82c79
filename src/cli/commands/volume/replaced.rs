//! Implements `mill volume replaced` and `mill volume revert`.

use std::time::SystemTime;

use clap::Args;
use mill_api::Api;
use mill_api::nodes::NodeState;
use mill_api::transfers::{ALL_REPLACED, DELETE_REPLACED, REPLACED, REVERT, ReplacedData, RevertRequest};
use mill_model::text::space;

use super::whole_project;
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::logs::{Moment, parse_moment};
use crate::source::name_args::{VolumeArg, VolumeOrAll, VolumeSelection};
use crate::storage::volumes::recovery::warn_of_undone_backup;
use crate::storage::volumes::transfer::{follow, names};
use crate::ui::{Align, Table, Terminal, Ui, age, ahead};

/// List or delete the former data of volumes
///
/// Nodes keep data for a day after an import, a restore, a reset or a deletion. Use `mill volume revert` to restore it.
#[derive(Debug, Args)]
pub(super) struct ReplacedArgs {
    /// The volume, as `PROJECT/NAME` or `NAME` (default: list the data of all volumes)
    volume: Option<VolumeArg>,

    /// Delete the replaced data now, to free disk space
    #[arg(long, requires = "volume")]
    delete: bool,

    /// Skip the confirmation prompt
    #[arg(short, long, requires = "delete")]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

/// Undo an import, restore, reset or deletion from the last 24 hours
///
/// Restarts the volume's services with the previous data. The current data is then kept for a day. Volumes that were
/// restored together are reverted together. A purged project also gets its secrets and its closed ports back.
///
/// `--all` brings back the volumes that a project has last lost together, as by `mill down --volumes`.
#[derive(Debug, Args)]
pub(super) struct RevertArgs {
    #[command(flatten)]
    volumes: VolumeOrAll,

    /// ID from `mill volume replaced` (default: the most recently replaced data)
    #[arg(long, value_name = "ID", conflicts_with = "all")]
    to: Option<u64>,

    /// With `--all`: bring back the data that the volumes had at this time, such as `10m` or `2026-01-02T13:23`
    #[arg(long, value_name = "TIME", value_parser = parse_moment, requires = "all", conflicts_with = "volume")]
    at: Option<Moment>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &ReplacedArgs,
) -> Result<(), CliError> {
    let Some(volume) = &args.volume else {
        return ui.list(&api.call(ALL_REPLACED, &(), &()).await?, "no replaced data", render);
    };
    let id = &volume.resolve(invocation)?;
    if !args.delete {
        return ui.list(&api.call(REPLACED, id, &()).await?, &format!("no replaced data of {id}"), render);
    }
    crate::ui::target_line::announce(ui, Some(&id.project))?;
    ui.confirm(&format!("Delete all replaced data of the volume {id}?"), args.yes)?;
    // Only a node knows its copies.
    let mut absent = api.nodes().await?;
    absent.retain(|node| matches!(node.state, NodeState::Suspect | NodeState::Down));
    let deleted = api.call(DELETE_REPLACED, id, &()).await?;
    for node in &absent {
        ui.say(&format!(
            "warning: {} is down, and may still have a copy; repeat this command when it is back",
            node.name
        ))?;
    }
    let scope = if absent.is_empty() { "any more" } else { "on the other nodes" };
    ui.answer(&deleted, |_, _| format!("{id} has no replaced data {scope}\n"))
}

pub(super) async fn revert(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &RevertArgs,
) -> Result<(), CliError> {
    let id = &match args.volumes.resolve(invocation)? {
        VolumeSelection::One(id) => id,
        VolumeSelection::All(project) => {
            let at = args.at.map(|at| at.time(SystemTime::now()));
            return whole_project::revert(ui, api, &project, at, args.yes).await;
        }
    };
    let all = api.call(REPLACED, id, &()).await?;
    let data = all.iter().rfind(|data| args.to.map_or(!data.standby, |to| to == data.id)).ok_or_else(|| {
        if let (None, Some(standby)) = (args.to, all.last()) {
            return CliError::new(Exit::Failed, format!("only a standby copy of {id} is kept"))
                .because("it lacks the writes after its last sync")
                .hint(format!("`mill volume revert {id} --to {}` uses it", standby.id));
        }
        CliError::new(Exit::Failed, format!("{id} has no such replaced data"))
            .because("replaced data is kept for a day on its node, which may have left the cluster; deleted data goes earlier if its node needs the space, and an empty volume leaves none")
            .hint(format!(
                "`mill volume replaced {id}` lists it; `mill volume backups {id}` lists the backups"
            ))
    })?;
    if args.to.is_none() && all.iter().any(|other| !other.standby && other.id != data.id) {
        ui.say(&format!(
            "older data is kept too: `mill volume replaced {id}` lists it, and `--to ID` selects it"
        ))?;
    }
    let source = if data.standby { "standby copy that was dropped at" } else { "data of" };
    ui.confirm(&format!("Revert the volume {id} to its {source} {}?", data.replaced_at), args.yes)?;
    let begun = api.call(REVERT, id, &RevertRequest { to: data.id, with: [].into() }).await?;
    let done = follow(ui, api, id, begun).await?;
    if data.reclaimable.is_some() {
        whole_project::name_remaining(ui, api, id).await?;
    } else {
        warn_of_undone_backup(ui, api, id, data.replaced_at).await?;
    }
    ui.answer(&done, |done, _| {
        let what = if done.volumes.len() == 1 { "is reverted to its" } else { "are reverted to their" };
        format!("{} {what} {source} {}\n", names(done), data.replaced_at)
    })
}

fn render(all: &[ReplacedData], terminal: &Terminal) -> String {
    let mut table =
        Table::new(["ID", "REPLACED", "EXPIRES", "VOLUME", "NODE", "KIND"].map(|head| (head, Align::Left)));
    for data in all {
        let row = table.row().cell(data.id.to_string());
        row.cell(age(data.replaced_at, terminal.now)).cell(ahead(data.expires_at, terminal.now));
        row.cell(data.volume.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string));
        row.cell(data.node.as_ref().map_or("-", |node| node.as_str()));
        row.cell(match data.reclaimable {
            Some(bytes) if data.standby => format!("standby copy, {}", space(bytes.0)),
            Some(bytes) => format!("deleted, {}", space(bytes.0)),
            None => "replaced".to_owned(),
        });
    }
    table.render(terminal)
}
