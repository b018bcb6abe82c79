//! Implements the `mill console` command.

use clap::Args;
use mill_api::Api;
use mill_model::NodeName;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::interactive::console::{Tab, View, has_terminal, show};
use crate::ui::Ui;

/// Open the interactive terminal dashboard
///
/// Shows problems, services, deploys, logs, nodes, volumes, routes, events and actors. Number keys switch pages, Enter
/// opens a row, `/` searches, `?` lists all keys and `q` quits. Scaling, restarting, promoting and rolling back
/// require confirmation. `mill ui` shows the same information in a browser.
#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Page to open
    #[arg(value_enum, default_value_t)]
    page: Tab,

    /// Node whose actors to show (default: the connected node)
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ConsoleArgs) -> Result<(), CliError> {
    if !has_terminal(ui) {
        return Err(CliError::usage("the console needs a terminal, and has no JSON output")
            .because("it reads keys and draws on the whole screen")
            .hint("over ssh, add `-t`; in a script, use `mill status --json`"));
    }
    let Some(node) = args.node.clone() else { return show(ui, api, View::of(args.page)).await };
    let node = api.clone().of_node(node).actors().await?.node;
    show(ui, api, View::Actors(Some(node))).await
}
