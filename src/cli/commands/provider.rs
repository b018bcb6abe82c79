//! Implements the `mill provider` command.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::provider::{GET, REMOVE, SET};
use mill_model::cloud::ProviderName;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::machines::cloud_provider::{render, request, token};
use crate::ui::Ui;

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
