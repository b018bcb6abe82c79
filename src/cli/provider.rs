//! Implements the `mill provider` command.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::provider::{GET, Provider, ProviderRequest, REMOVE, SET};
use mill_api::secrets::Value;
use mill_model::SecretBox;
use mill_model::cloud::ProviderName;

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::secret_input::SecretSource;
use super::ui::{Align, Table, Terminal, Ui};

/// Manage the cloud provider for volumes with `cloud=#true`
#[derive(Debug, Args)]
pub(crate) struct ProviderArgs {
    #[command(subcommand)]
    command: ProviderCommand,
}

#[derive(Debug, Subcommand)]
enum ProviderCommand {
    /// Set the cloud provider or replace its API token
    ///
    /// The token is verified and stored as a cluster secret. It needs read access to servers, and read and write access
    /// to volumes. Nodes are matched to servers by their advertised address; override this with
    /// `mill node label NODE server=ID`.
    Set(SetArgs),
    /// Show the provider and each node's server, and verify the token
    Show(ConnectionArgs),
    /// Remove the provider and its token
    ///
    /// Fails while the cluster has volumes at the provider.
    #[command(alias = "rm", alias = "delete")]
    Remove(ConnectionArgs),
}

#[derive(Debug, Args)]
struct SetArgs {
    /// `digitalocean` or `hetzner`
    provider: ProviderName,

    /// Read the API token from a file instead of prompting; `-` reads stdin [env: MILL_PROVIDER_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// Override the provider's API URL
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl ProviderArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            ProviderCommand::Set(args) => &args.reach,
            ProviderCommand::Show(reach) | ProviderCommand::Remove(reach) => reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ProviderArgs) -> Result<(), CliError> {
    match &args.command {
        ProviderCommand::Set(args) => {
            let token = token(ui, args.token_file.as_deref(), "--token-file")?;
            ui.answer_with_hints(
                &api.call(SET, &(), &request(args.provider, token, args.endpoint.clone())).await?,
                render,
            )
        }
        ProviderCommand::Show(_) => ui.answer_with_hints(&api.call(GET, &(), &()).await?, render),
        ProviderCommand::Remove(_) => ui.answer_with_hints(&api.call(REMOVE, &(), &()).await?, |_, _| {
            "removed the cluster's cloud provider\n".to_owned()
        }),
    }
}

pub(super) fn token(ui: &mut Ui<'_>, file: Option<&Path>, option: &str) -> Result<String, CliError> {
    SecretSource { what: "provider's token", file, option, variable: "MILL_PROVIDER_TOKEN" }.get(ui)
}

pub(super) fn request(name: ProviderName, token: String, endpoint: Option<String>) -> ProviderRequest {
    ProviderRequest { name, token: Value::new(SecretBox::new(token.into_bytes())), endpoint }
}

pub(super) fn render(provider: &Provider, terminal: &Terminal) -> String {
    let mut table = Table::new(["NODE", "SERVER", "REGION"].map(|head| (head, Align::Left)));
    for node in &provider.nodes {
        let server = node.server.map_or_else(|| "-".to_owned(), |id| id.to_string());
        table.row().cell(node.node.to_string()).cell(server).cell(node.region.as_deref().unwrap_or("-"));
    }
    let at = provider.endpoint.as_ref().map(|url| format!(" at {url}")).unwrap_or_default();
    let mut text = format!("Provider: {}{at}\n\n{}", provider.name, table.render(terminal));
    if let Some(node) = provider.nodes.iter().find(|node| node.server.is_none()).map(|it| &it.node) {
        let _ = writeln!(
            text,
            "\nNo server has the address of {node}, so it gets no cloud volumes. `mill node label {node} server=ID` names one."
        );
    }
    if !provider.other_volumes.is_empty() {
        let _ =
            writeln!(text, "\nVolumes of other or earlier clusters: {}", provider.other_volumes.join(", "));
    }
    provider
        .trouble
        .iter()
        .fold(text, |text, trouble| format!("{text}\nIts volumes can't be listed: {trouble}\n"))
}
