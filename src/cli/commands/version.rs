//! Implements the `mill version` command.

use clap::Args;
use mill_model::NodeName;
use serde::Serialize;

use crate::connection::invocation::Invocation;
use crate::connection::{Connection, ConnectionArgs, ConnectionTarget};
use crate::error::CliError;
use crate::exit::Exit;
use crate::own_version::own;
use crate::ui::{Terminal, Ui};

/// Show the version and commit of the client and the server
///
/// The server is the node that answers. `mill nodes` shows the versions of all nodes.
#[derive(Debug, Args)]
pub(crate) struct VersionArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Serialize)]
struct Versions {
    pub(crate) client: &'static str,
    server: Option<ServerVersion>,
}

#[derive(Clone, Serialize)]
struct ServerVersion {
    node: NodeName,
    version: String,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation) -> Result<(), CliError> {
    let server = server_version(invocation.connection()).await;
    // With `--json`, an error is the only document on stdout.
    if server.is_ok() || !ui.json {
        let versions = Versions { client: own(), server: server.as_ref().ok().cloned().flatten() };
        ui.answer(&versions, render)?;
    }
    server.map(drop)
}

/// Returns `None` on a machine that has neither a daemon nor a context.
async fn server_version(connection: Connection<'_>) -> Result<Option<ServerVersion>, CliError> {
    match connection.way() {
        // This route also answers before `mill init`.
        Ok(ConnectionTarget::Socket(_)) => {
            let daemon = connection.api()?.daemon().await?;
            Ok(Some(ServerVersion { node: daemon.node, version: daemon.version }))
        }
        Ok(ConnectionTarget::Remote { .. }) => {
            let status = connection.api()?.status().await?;
            Ok(Some(ServerVersion { node: status.node, version: status.version }))
        }
        Err(error) if error.exit == Exit::Unreachable => Ok(None),
        Err(error) => Err(error),
    }
}

fn render(versions: &Versions, _: &Terminal) -> String {
    let server =
        versions.server.as_ref().map(|server| format!("Server: {} on {}\n", server.version, server.node));
    format!("Client: {}\n{}", versions.client, server.unwrap_or_default())
}
