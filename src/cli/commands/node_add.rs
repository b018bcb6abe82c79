//! Implements the `mill node add` command.

use std::net::IpAddr;

use clap::Args;
use mill_api::Api;
use mill_api::nodes::Node;
use mill_api::tokens::CreateToken;
use mill_local::ssh::Destination;
use mill_model::{NodeName, RoleName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::machines::login;
use crate::machines::membership::MemberArgs;
use crate::machines::setup::{self, Candidate, Identity, Invitation, JOIN_TOKEN_LIFE, SetupArgs};
use crate::ui::signals::interruptible;
use crate::ui::{Ui, render};

/// Install Mill on machines over SSH, and add them to the cluster
///
/// Logs in with your `ssh` and its configuration, as root or with sudo. It checks each machine, installs the package,
/// offers rules for ufw or firewalld, and joins the machine. You can repeat the command after an interruption. For a
/// machine that is a node already, it saves the login for `mill upgrade` and `mill reboot`.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Machines to add
    #[arg(value_name = "[USER@]HOST[:PORT]", required = true)]
    hosts: Vec<Destination>,

    /// Node name (default: the daemon's `name` setting, or the hostname)
    #[arg(long)]
    name: Option<NodeName>,

    /// Address of the node for other nodes and for published ports (default: its address on the SSH connection)
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,

    #[command(flatten)]
    member: MemberArgs,

    #[command(flatten)]
    setup: SetupArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &AddArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    // Only an admin may list tokens, so any other user is refused before a machine is changed.
    api.tokens().await?;
    let identity = Identity { name: args.name.as_ref(), advertise: args.advertise };
    let mut candidates = setup::check(ui, &args.hosts, identity).await?;
    let known = api.nodes().await?;
    setup::require_cluster(&candidates, &known)?;
    setup::offer_rules(ui, &mut candidates, &args.setup, true)?;
    setup::offer_drbd(ui, &mut candidates, &args.setup, known.len())?;
    interruptible(Box::pin(async {
        setup::prepare(ui, &candidates, &args.setup).await?;
        join(ui, api, args, &mut candidates, &known).await
    }))
    .await?;
    let nodes = api.nodes().await?;
    invocation.connection().save_ssh_logins(&login::ssh_logins(&candidates).await, &nodes)?;
    ui.answer(&nodes, |nodes, terminal| render::nodes::render(nodes, terminal))
}

async fn join(
    ui: &mut Ui<'_>,
    api: &Api,
    args: &AddArgs,
    candidates: &mut [Candidate],
    nodes: &[Node],
) -> Result<(), CliError> {
    let count = candidates.iter().filter(|candidate| candidate.status.is_none()).count();
    if count == 0 {
        return Ok(());
    }
    let request = CreateToken {
        uses: count.try_into().ok(),
        expires_in_ms: JOIN_TOKEN_LIFE.as_millis().try_into().ok(),
        ..CreateToken::new(RoleName::Join)
    };
    let token = api.create_token(&request).await?;
    let labels = args.member.labels.iter().map(|(name, value)| format!("--label={name}={value}"));
    let invitation = Invitation {
        token: &token,
        identity: Identity { name: args.name.as_ref(), advertise: args.advertise },
        options: labels.chain([format!("--role={}", args.member.role)]).collect(),
    };
    let joined = setup::join(ui, candidates, nodes, invitation).await;
    if let Err(error) = api.revoke_token(token.info.name.as_str()).await {
        tracing::debug!(%error, "the join token is left to expire");
    }
    joined?;
    crate::machines::public_address::record(ui, candidates).await
}
