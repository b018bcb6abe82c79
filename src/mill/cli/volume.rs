//! Implements the `mill volume` command.

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::volumes::{RESET, Volume};
use mill_model::VolumeId;
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::text::scaled;

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::ui::{Align, Colour, Table, Terminal, Ui, age};

/// List, reset and delete persistent volumes
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// List the persistent volumes
    #[command(alias = "ls")]
    List(ListArgs),
    /// Delete a persistent volume with its data
    ///
    /// Refused while a service has it in its config.
    #[command(alias = "rm", alias = "remove")]
    Delete(DeleteArgs),
    /// Give up a volume's data, so that its services begin with an empty one
    ///
    /// This is the way out when its node is gone for good: `mill remove NODE` comes first. On a node that is there, stop its services
    /// first.
    Reset(DeleteArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// The volume, as `PROJECT/NAME`
    volume: VolumeId,

    /// Skip the confirmation
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl VolumeArgs {
    /// The cluster that it asks.
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            VolumeCommand::List(args) => &args.reach,
            VolumeCommand::Delete(args) | VolumeCommand::Reset(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &VolumeArgs) -> Result<(), CliError> {
    match &args.command {
        VolumeCommand::List(_) => {
            ui.list(&api.volumes().await?, "no volumes; `volume` in a service's config makes one", list)
        }
        VolumeCommand::Delete(DeleteArgs { volume, yes, .. }) => {
            ui.confirm(&format!("Delete the volume {volume} and all data in it?"), *yes)?;
            let deleted = api.delete_volume(volume).await?;
            match ui.json {
                true => ui.answer(&deleted, |_, _| String::new()),
                false => ui.say(&format!("{} removes the data of {volume}", deleted.node)),
            }
        }
        VolumeCommand::Reset(DeleteArgs { volume, yes, .. }) => {
            ui.confirm(&format!("Give up all data in the volume {volume}?"), *yes)?;
            let reset = api.call(RESET, volume, &()).await?;
            let fate =
                if reset.node_removed { "keeps its files, should it come back" } else { "removes the data" };
            match ui.json {
                true => ui.answer(&reset, |_, _| String::new()),
                false => ui.say(&format!("{volume} begins empty with its next user; {} {fate}", reset.node)),
            }
        }
    }
}

fn list(all: &[Volume], terminal: &Terminal) -> String {
    let left = |head| (head, Align::Left);
    let mut table = Table::new([
        left("VOLUME"),
        left("NODE"),
        ("SIZE", Align::Right),
        ("FULL", Align::Right),
        left("USED BY"),
        left("CREATED"),
        ("DATA", Align::Right),
    ]);
    for volume in all {
        let node = match volume.node_removed {
            true => format!("{} (removed)", volume.node),
            false => volume.node.to_string(),
        };
        let user = match &volume.used_by {
            _ if volume.deleted => "being deleted".to_owned(),
            Some(user) => {
                volume.shared_with.iter().fold(user.to_string(), |all, next| format!("{all},{next}"))
            }
            None => "-".to_owned(),
        };
        let row = table.row().cell(format!("{}/{}", volume.project, volume.name)).cell(node);
        row.cell(volume.size.nonzero().map_or_else(|| "-".to_owned(), |size| size.to_string()));
        match volume.percent() {
            _ if volume.damaged => row.painted(Colour::Red, "damaged"),
            None => row.cell("-"),
            Some(percent) if percent >= VOLUME_NEARLY_FULL_PERCENT => {
                row.painted(Colour::Red, format!("{percent}%"))
            }
            Some(percent) => row.cell(format!("{percent}%")),
        };
        row.cell(user).cell(age(volume.created_at, terminal.now));
        row.cell(
            volume.used.map_or_else(|| "-".to_owned(), |used| scaled(used.0, 1024, ["", "K", "M", "G", "T"])),
        );
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{fixtures, golden};

    #[test]
    fn volumes_are_listed_with_their_nodes() {
        golden::check("volumes", &list(&fixtures::volumes(), &fixtures::terminal()));
    }
}
