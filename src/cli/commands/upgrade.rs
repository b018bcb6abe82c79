//! Implements the `mill upgrade` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::status::Status;
use mill_model::NodeName;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::drbd_package::DrbdPackage;
use crate::machines::facts::Facts;
use crate::machines::install::{PackageArgs, Packages};
use crate::machines::machine::Machine;
use crate::machines::selection::{self, SshArgs, Target};
use crate::machines::{join_names, wait};
use crate::ui::signals::interruptible;
use crate::ui::{Ui, count};

/// Upgrade Mill on the nodes over SSH, one at a time
///
/// Installs the package on each node, the leader last. Containers keep running. After each node, the command waits
/// until it runs the new version and the cluster is as healthy as before, and stops at the first problem. Nodes that
/// have the package already are left alone, so you can repeat the command.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Nodes to upgrade (default: all)
    #[arg(value_name = "NODE")]
    nodes: Vec<NodeName>,

    #[command(flatten)]
    package: PackageArgs,

    /// Time for each node to become healthy with the new version
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = humantime::parse_duration)]
    timeout: Duration,

    /// Skip the confirmation
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    ssh: SshArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

#[derive(Serialize)]
struct NodeUpgrade {
    node: NodeName,
    from: String,
    to: String,
    /// False if the node had the package already.
    installed: bool,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &UpgradeArgs,
) -> Result<(), CliError> {
    let (api, status) = selection::connect_to_cluster(invocation).await?;
    let mut targets =
        selection::log_in(ui, invocation, &args.ssh, &selection::select(&status, &args.nodes)?).await?;
    let is_packaged = |facts: &Facts| facts.has_package() || facts.has_unfinished_package();
    if let Some(target) = targets.iter().find(|target| !is_packaged(&target.machine.facts)) {
        return Err(CliError::new(
            Exit::Refused,
            format!("{} doesn't run Mill from its package", target.node.name),
        )
        .hint("replace its binary yourself, and name the other nodes; nothing was changed"));
    }
    let machines: Vec<&Machine> = targets.iter().map(|target| &target.machine).collect();
    let packages = args.package.fetch(ui, &machines).await?;
    selection::put_leader_last(&mut targets, &status);
    let order = targets.iter().map(|Target { node, .. }| format!("{} ({})", node.name, node.version));
    ui.say(&format!("upgrading {}", join_names(order, ", then ")))?;
    ui.say("containers keep running; once all nodes are upgraded, the cluster can't be downgraded")?;
    ui.confirm(&format!("Upgrade {}?", count(targets.len(), "node")), args.yes)?;

    let mut done = vec![];
    let result = interruptible(Box::pin(async {
        let mut status = api.status().await?;
        while let Some(pending) = targets.get_mut(done.len()..).filter(|pending| !pending.is_empty()) {
            selection::put_leader_last(pending, &status);
            let Some(target) = pending.first() else { break };
            done.push(upgrade(ui, (&api, &mut status), &packages, target, args.timeout).await?);
        }
        Ok(())
    }))
    .await;
    match (result, targets.get(done.len()..)) {
        (Err(error), Some([stuck, untouched @ ..])) => Err(stopped(error, stuck, untouched)),
        (result, _) => result.and_then(|()| ui.answer(&done, |_, _| String::new())),
    }
}

async fn upgrade(
    ui: &mut Ui<'_>,
    (api, status): (&Api, &mut Status),
    packages: &Packages,
    target: &Target,
    timeout: Duration,
) -> Result<NodeUpgrade, CliError> {
    let Target { node, machine } = target;
    ui.say(&format!("{}: installing", node.name))?;
    let installed = packages.install(machine, DrbdPackage::None).await?;
    let version = machine.versions().await?.client;
    let is_outdated = |status: &Status| {
        let now = status.nodes.iter().find(|other| other.id == node.id)?;
        (now.version != version).then(|| format!("{} still runs {}, not {version}", now.name, now.version))
    };
    *status = wait::recovery(ui, api, status, timeout, is_outdated).await?;
    ui.say(&format!("{}: {} {version}", node.name, if installed { "upgraded to" } else { "already runs" }))?;
    Ok(NodeUpgrade { node: node.name.clone(), from: node.version.clone(), to: version, installed })
}

fn stopped(cause: CliError, stuck: &Target, untouched: &[Target]) -> CliError {
    let mut error = cause.context(format!("the upgrade stopped at {}", stuck.node.name));
    if !untouched.is_empty() {
        error.message +=
            &format!(", before {}", join_names(untouched.iter().map(|target| &target.node.name), ", "));
    }
    match error.exit {
        Exit::Failed => error.hint(format!(
            "fix the cause, and run the command again; `journalctl -u mill -u mill-plane` on {} has the node's log",
            stuck.machine.name().host()
        )),
        _ => error,
    }
}
