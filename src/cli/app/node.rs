//! Dispatches `mill node`, `mill reboot` and `mill upgrade`.

use clap::{Args, Subcommand};

use crate::commands::drain::{self, RemoveArgs};
use crate::commands::label::{self, LabelArgs};
use crate::commands::node_add::{self, AddArgs};
use crate::commands::nodes::{self, NodesArgs};
use crate::commands::reboot::{self, RebootArgs};
use crate::commands::upgrade::{self, UpgradeArgs};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::Ui;

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    Node(NodeGroupArgs),
    Reboot(RebootArgs),
    Upgrade(UpgradeArgs),
}

/// Add, list, label and remove nodes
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
    #[command(alias = "ls")]
    List(NodesArgs),
    #[command(alias = "rm")]
    Remove(RemoveArgs),
}

impl MachineCommand {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match self {
            Self::Node(NodeGroupArgs { command: NodeSubcommand::Add(args) }) => &args.reach,
            Self::Node(NodeGroupArgs { command: NodeSubcommand::Label(args) }) => &args.reach,
            Self::Node(NodeGroupArgs { command: NodeSubcommand::List(args) }) => &args.reach,
            Self::Node(NodeGroupArgs { command: NodeSubcommand::Remove(args) }) => &args.reach,
            Self::Reboot(args) => &args.reach,
            Self::Upgrade(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    command: &MachineCommand,
) -> Result<(), CliError> {
    match command {
        MachineCommand::Node(group) => match &group.command {
            NodeSubcommand::Add(args) => node_add::run(ui, invocation, args).await,
            NodeSubcommand::Label(args) => label::run(ui, &invocation.api()?, args).await,
            NodeSubcommand::List(_) => nodes::run(ui, invocation).await,
            NodeSubcommand::Remove(args) => drain::remove(ui, invocation, args).await,
        },
        MachineCommand::Reboot(args) => reboot::run(ui, invocation, args).await,
        MachineCommand::Upgrade(args) => upgrade::run(ui, invocation, args).await,
    }
}
