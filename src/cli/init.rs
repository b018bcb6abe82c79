//! Implements the `mill init` command.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use mill_api::daemon::{InitRequest, Initialized, MeshKind};
use mill_api::provider::{ProviderRequest, SET};
use mill_api::{Api, ClientError};
use mill_local::ssh::Destination;
use mill_model::cloud::ProviderName;
use mill_model::{Ipv4Net, NodeName, ShareScheme};

use super::connection::ConnectionArgs;
use super::contexts::{self, Context, Contexts};
use super::error::CliError;
use super::exit::Exit;
use super::invocation::Invocation;
use super::machines::init::NewCluster;
use super::machines::{self, SetupArgs};
use super::ui::{Terminal, Ui};
use super::{provider, unseal};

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

pub(super) fn warn_of_shares(ui: &mut Ui<'_>, seal: Option<ShareScheme>) -> Result<(), CliError> {
    let Some(needed) = seal.map(ShareScheme::needed) else { return Ok(()) };
    ui.say(&format!(
        "store the shares separately, and not on the nodes: without {needed} of them, all secrets \
         are lost when all nodes reboot together"
    ))
}

async fn set_provider(ui: &mut Ui<'_>, api: &Api, account: Option<ProviderRequest>) -> Result<(), CliError> {
    let Some(account) = account else { return Ok(()) };
    let set = api.call(SET, &(), &account).await.map_err(|error| {
        CliError::from(error).hint(format!(
            "the cluster was created without a provider; retry with `mill provider set {}`",
            account.name
        ))
    })?;
    let text = provider::render(&set, &ui.talk_terminal);
    ui.say(text.trim_end())
}

/// Asked for first, so that a missing token leaves no cluster behind.
fn account(ui: &mut Ui<'_>, args: &InitArgs) -> Result<Option<ProviderRequest>, CliError> {
    let Some(name) = args.provider else { return Ok(None) };
    let token = match args.provider_token.as_deref() {
        Some(token) if token != "-" => token.to_owned(),
        file => provider::token(ui, file.map(Path::new), "--provider-token -")?,
    };
    Ok(Some(provider::request(name, token, args.provider_endpoint.clone())))
}

/// Makes the cluster. Returns the file in which its token can be kept.
pub(super) async fn create(api: &Api, request: &InitRequest) -> Result<(Initialized, PathBuf), CliError> {
    // Found out first: a token that can't be kept is better not made.
    let path = contexts::path(&|name| std::env::var(name).ok())?;
    Contexts::load(&path)?;
    Ok((api.init(request).await.map_err(unanswered)?, path))
}

/// An address that this machine hasn't is mostly a slip, and it can't be known from here whether others reach it.
pub(super) fn warn_of(ui: &mut Ui<'_>, advertise: Option<IpAddr>) -> Result<(), CliError> {
    match advertise.filter(|address| !mill_local::host::has_address(*address)) {
        Some(address) => ui.say(&format!(
            "warning: this machine doesn't have the address {address}; it works only if NAT \
             forwards it to this machine"
        )),
        None => Ok(()),
    }
}

/// Other commands may find a cluster elsewhere; this one needs a daemon here.
pub(super) fn no_daemon(error: CliError) -> CliError {
    match error.exit {
        Exit::Unreachable => CliError {
            message: "no daemon runs on this machine".to_owned(),
            hint: Some("start it: `systemctl start mill`, or `mill daemon &`".to_owned()),
            ..error
        },
        _ => error,
    }
}

/// Converts the error of a request to the daemon. An error that the daemon returned stays as it is, also if it
/// reports that another node can't be reached.
pub(super) fn unanswered(error: ClientError) -> CliError {
    match error {
        ClientError::Refused(_) => error.into(),
        _ => no_daemon(error.into()),
    }
}

pub(super) fn keep_token(ui: &mut Ui<'_>, path: &Path, answer: &Initialized) -> Result<(), CliError> {
    ui.say(&format!("context `{}` written to {}", remember(path, answer)?, path.display()))
}

fn remember(path: &Path, answer: &Initialized) -> Result<String, CliError> {
    let context = Context::new(answer.url.clone(), answer.admin_token.clone());
    Ok(Contexts::change(path, |contexts| contexts.add(answer.node.as_str(), context))?)
}

fn render(answer: &Initialized, _: &Terminal) -> String {
    let mut text =
        format!("Node:        {} at {}\nAdmin token: {}\n", answer.node, answer.url, answer.admin_token);
    if let Some(join) = &answer.join_token {
        let _ = writeln!(text, "Join token:  {join}   (24 h; `mill token create --join` makes more)");
    }
    text + &unseal::shares(&answer.shares)
}

#[cfg(test)]
mod tests {
    use mill_api::{ApiError, Code};

    use super::*;
    use crate::{fixtures, golden};

    #[test]
    fn without_a_daemon_it_says_how_to_start_one_and_other_refusals_are_left_alone() {
        let error =
            no_daemon(CliError::new(Exit::Unreachable, "no cluster").because("no socket").hint("addr"));
        assert!(error.hint.unwrap().contains("`mill daemon &`") && error.because[0].reason == "no socket");
        let error = no_daemon(CliError::new(Exit::Refused, "a cluster already").hint("see"));
        assert_eq!((error.message.as_str(), error.hint.as_deref()), ("a cluster already", Some("see")));
        let of_others = ApiError::new(Code::Unavailable, "10.0.0.1:4400 can't be reached");
        let error = unanswered(ClientError::Refused(Box::new(of_others)));
        assert_eq!(error.message, "10.0.0.1:4400 can't be reached");
    }

    #[test]
    fn a_new_cluster_shows_its_token_and_is_remembered() {
        let answer = fixtures::initialized();
        golden::check("init", &render(&answer, &Terminal::plain()));
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("contexts.json");
        assert_eq!(remember(&path, &answer).unwrap(), "node-1");
        let kept = Contexts::load(&path).unwrap();
        assert_eq!(kept.current.as_deref(), Some("node-1"));
        assert_eq!(kept.contexts["node-1"], Context::new(answer.url, answer.admin_token));
    }
}
