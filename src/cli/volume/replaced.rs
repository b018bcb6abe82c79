//! Implements `mill volume replaced` and `mill volume revert`.

use clap::Args;
use mill_api::Api;
use mill_api::transfers::{
    DELETE_REPLACED, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer, TransferKind,
};
use mill_model::VolumeId;

use super::transfer::{follow, names};
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Align, Table, Terminal, Ui, age, ahead};

/// List or delete data replaced by imports and restores
///
/// The volume's node keeps replaced data for a day. Use `mill volume revert` to restore it.
#[derive(Debug, Args)]
pub(super) struct ReplacedArgs {
    /// The volume, as `PROJECT/NAME`
    #[arg(value_parser = crate::names::parse_volume)]
    volume: VolumeId,

    /// Delete the replaced data now, to free disk space
    #[arg(long)]
    delete: bool,

    /// Skip the confirmation prompt
    #[arg(short, long, requires = "delete")]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

/// Undo an import or restore from the last 24 hours
///
/// Restarts the volume's services with the previous data. The current data is then kept for a day. Volumes that were
/// restored together are reverted together.
#[derive(Debug, Args)]
pub(super) struct RevertArgs {
    /// The volume, as `PROJECT/NAME`
    #[arg(value_parser = crate::names::parse_volume)]
    volume: VolumeId,

    /// ID from `mill volume replaced` (default: the most recently replaced data)
    #[arg(long, value_name = "ID")]
    to: Option<u64>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ReplacedArgs) -> Result<(), CliError> {
    let id = &args.volume;
    if !args.delete {
        return ui.list(&api.call(REPLACED, id, &()).await?, "no replaced data", render);
    }
    crate::target_line::announce(ui, Some(&id.project))?;
    ui.confirm(&format!("Delete all replaced data of the volume {id}?"), args.yes)?;
    let deleted = api.call(DELETE_REPLACED, id, &()).await?;
    ui.answer(&deleted, |_, _| format!("{id} has no replaced data any more\n"))
}

pub(super) async fn revert(ui: &mut Ui<'_>, api: &Api, args: &RevertArgs) -> Result<(), CliError> {
    let id = &args.volume;
    let all = api.call(REPLACED, id, &()).await?;
    let data = all.iter().rfind(|data| args.to.is_none_or(|to| to == data.id)).ok_or_else(|| {
        CliError::new(Exit::Failed, format!("{id} has no such replaced data"))
            .because("replaced data is kept for a day, on the node where it was replaced")
            .hint(format!(
                "`mill volume replaced {id}` lists it; `mill volume backups {id}` lists the backups"
            ))
    })?;
    ui.confirm(&format!("Revert the volume {id} to its data of {}?", data.replaced_at), args.yes)?;
    let begun = api.call(REVERT, id, &RevertRequest { to: data.id }).await?;
    let done = follow(ui, api, id, begun).await?;
    ui.answer(&done, |done, _| {
        let what = if done.volumes.len() == 1 { "is reverted to its" } else { "are reverted to their" };
        format!("{} {what} data of {}\n", names(done), data.replaced_at)
    })
}

/// Says how to undo a completed transfer, if its node has kept the previous data. Nodes of earlier versions keep none.
pub(super) async fn explain_undo(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    done: &Transfer,
) -> Result<(), CliError> {
    if !matches!(done.kind, TransferKind::Import | TransferKind::Restore) {
        return Ok(());
    }
    let all = api.call(REPLACED, id, &()).await.unwrap_or_default();
    let Some(data) = all.last().filter(|data| data.replaced_at >= done.begun_at) else { return Ok(()) };
    ui.say(&format!(
        "the previous data is kept for a day: `mill volume revert {id} --to {}` brings it back",
        data.id
    ))
}

fn render(all: &[ReplacedData], terminal: &Terminal) -> String {
    let mut table = Table::new(["ID", "REPLACED", "EXPIRES"].map(|head| (head, Align::Left)));
    for data in all {
        let row = table.row().cell(data.id.to_string());
        row.cell(age(data.replaced_at, terminal.now)).cell(ahead(data.expires_at, terminal.now));
    }
    table.render(terminal)
}
