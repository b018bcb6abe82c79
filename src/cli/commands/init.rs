//! Implements the `mill init` command.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use clap::Args;
use mill_api::Api;
use mill_api::daemon::{InitRequest, Initialized, MeshKind};
use mill_api::provider::{ProviderRequest, SET};
use mill_local::ssh::Destination;
use mill_model::cloud::ProviderName;
use mill_model::{Ipv4Net, NodeName, ShareScheme};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::init::NewCluster;
use crate::machines::membership::{self, create, keep_token, no_daemon, warn_of, warn_of_shares};
use crate::machines::{self, SetupArgs, cloud_provider};
use crate::ui::{Terminal, Ui};

const SET_UP_MACHINES: &str = "name machines to set up over SSH, as in `mill init root@203.0.113.1`, or start a daemon here: `systemctl start mill`, or `mill daemon &`";

const NEXT_STEP: &str = "next, run `mill up` in the directory of your Compose file";

/// Create a cluster on machines over SSH, or on this machine
///
/// With machines as arguments, the command logs in with your `ssh` and its configuration, as root or with sudo. It checks
/// each machine, installs the package, offers rules for ufw or firewalld, forms the cluster, and saves a context on this
/// machine, which `--context` can name. You can repeat it after an interruption.
///
/// Without arguments, it connects to the local daemon's socket, which requires root, and returns when the node is ready.
/// The admin token is printed once and saved in a context on this machine.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Machines to set up over SSH
    #[arg(value_name = "[USER@]HOST[:PORT]", conflicts_with_all = ["addr", "socket"])]
    hosts: Vec<Destination>,

    /// Node name (default: the daemon's `name` setting, or the hostname)
    #[arg(long)]
    name: Option<NodeName>,

    /// Address of the node for other nodes and for published ports
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,

    /// Network between nodes: `wireguard` for an encrypted mesh, or `none` to use the advertised addresses (default:
    /// `wireguard`, unless this node advertises a loopback address)
    #[arg(long, value_name = "KIND", value_parser = mesh_kind)]
    mesh: Option<MeshKind>,

    /// Subnet for the nodes' mesh addresses (default: 10.99.0.0/16, or another if this machine already uses it)
    #[arg(long, value_name = "CIDR")]
    mesh_cidr: Option<Ipv4Net>,

    /// Subnet for service addresses (default: 10.98.0.0/16, or another if this machine already uses it)
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<Ipv4Net>,

    /// Split the root key that protects secrets into shares instead of storing it on disk. 3/5 prints five shares, of
    /// which `mill unseal` needs three
    #[arg(long, value_name = "NEEDED/SHARES")]
    seal: Option<ShareScheme>,

    /// Cloud provider for volumes with `cloud=#true`: `digitalocean` or `hetzner`. You can also set it later with
    /// `mill provider set`
    #[arg(long, value_name = "NAME")]
    provider: Option<ProviderName>,

    /// Provider API token; `-` reads stdin. Omit to be prompted, since other local users can see command-line arguments
    /// [env: MILL_PROVIDER_TOKEN]
    #[arg(long, value_name = "TOKEN", requires = "provider")]
    provider_token: Option<String>,

    /// Override the provider's API URL
    #[arg(long, value_name = "URL", requires = "provider")]
    provider_endpoint: Option<String>,

    #[command(flatten)]
    setup: SetupArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Reads what `--mesh` takes.
fn mesh_kind(text: &str) -> Result<MeshKind, &'static str> {
    match text {
        "wireguard" => Ok(MeshKind::Wireguard),
        "none" => Ok(MeshKind::None),
        _ => Err("expected `wireguard` or `none`"),
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &InitArgs) -> Result<(), CliError> {
    let InitArgs { advertise, mesh, mesh_cidr, service_cidr, seal, .. } = *args;
    let request = InitRequest { name: args.name.clone(), advertise, mesh, mesh_cidr, service_cidr, seal };
    if !args.hosts.is_empty() {
        let account = account(ui, args)?;
        let context = args.reach.context.as_deref();
        let cluster = NewCluster { hosts: &args.hosts, request: &request, setup: &args.setup, context };
        let api = machines::init::run(ui, &cluster).await?;
        set_provider(ui, &api, account).await?;
        return ui.say(NEXT_STEP);
    }
    if args.setup.is_given() {
        return Err(CliError::usage("`--from`, `--yes` and `--no-firewall` apply to machines over SSH")
            .hint("name the machines, as in `mill init root@203.0.113.1`, or leave these options out"));
    }
    let api = invocation.api().map_err(no_daemon).map_err(|error| match error.exit {
        Exit::Unreachable => error.hint(SET_UP_MACHINES),
        _ => error,
    })?;
    let account = account(ui, args)?;
    let (answer, path) = create(&api, &request).await?;
    ui.answer(&answer, render)?;
    warn_of_shares(ui, seal)?;
    warn_of(ui, advertise)?;
    keep_token(ui, &path, &answer)?;
    set_provider(ui, &api, account).await?;
    ui.say(NEXT_STEP)
}

async fn set_provider(ui: &mut Ui<'_>, api: &Api, account: Option<ProviderRequest>) -> Result<(), CliError> {
    let Some(account) = account else { return Ok(()) };
    let set = api.call(SET, &(), &account).await.map_err(|error| {
        CliError::from(error).hint(format!(
            "the cluster was created without a provider; retry with `mill provider set {}`",
            account.name
        ))
    })?;
    let text = cloud_provider::render(&set, &ui.talk_terminal);
    ui.say(text.trim_end())
}

/// Asked for first, so that a missing token leaves no cluster behind.
fn account(ui: &mut Ui<'_>, args: &InitArgs) -> Result<Option<ProviderRequest>, CliError> {
    let Some(name) = args.provider else { return Ok(None) };
    let token = match args.provider_token.as_deref() {
        Some(token) if token != "-" => token.to_owned(),
        file => cloud_provider::token(ui, file.map(Path::new), "--provider-token -")?,
    };
    Ok(Some(cloud_provider::request(name, token, args.provider_endpoint.clone())))
}

fn render(answer: &Initialized, _: &Terminal) -> String {
    let mut text =
        format!("Node:        {} at {}\nAdmin token: {}\n", answer.node, answer.url, answer.admin_token);
    if let Some(join) = &answer.join_token {
        let _ = writeln!(text, "Join token:  {join}   (24 h; `mill token create --join` makes more)");
    }
    text + &membership::shares(&answer.shares)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn a_new_cluster_shows_its_token() {
        golden::check("init", &render(&fixtures::initialized(), &Terminal::plain()));
    }
}
