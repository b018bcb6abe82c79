//! Dispatches `mill node`, `mill reboot` and `mill upgrade`.

use clap::{Args, Subcommand};

use super::error::CliError;
use super::label::{self, LabelArgs};
use super::machines::add::{self, AddArgs};
use super::machines::reboot::{self, RebootArgs};
use super::machines::upgrade::{self, UpgradeArgs};
use super::ui::Ui;

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    Node(NodeGroupArgs),
    Reboot(RebootArgs),
    Upgrade(UpgradeArgs),
}

/// Add and label nodes
#[derive(Debug, Args)]
pub(crate) struct NodeGroupArgs {
    #[command(subcommand)]
    command: NodeSubcommand,
}

#[derive(Debug, Subcommand)]
enum NodeSubcommand {
    Add(AddArgs),
    #[command(alias = "labels")]
    Label(LabelArgs),
}

pub(crate) async fn run(ui: &mut Ui<'_>, command: &MachineCommand) -> Result<(), CliError> {
    match command {
        MachineCommand::Node(group) => match &group.command {
            NodeSubcommand::Add(args) => add::run(ui, &args.reach.api()?, args).await,
            NodeSubcommand::Label(args) => label::run(ui, &args.reach.api()?, args).await,
        },
        MachineCommand::Reboot(args) => reboot::run(ui, args).await,
        MachineCommand::Upgrade(args) => upgrade::run(ui, args).await,
    }
}
