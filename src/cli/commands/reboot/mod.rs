//! Implements the `mill reboot` command.

mod notice;
mod quorum;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgGroup, Args};
use mill_api::allocs::AllocQuery;
use mill_api::nodes::{DRAIN_STATELESS, REBOOT_FORECAST, RebootForecast};
use mill_api::status::Status;
use mill_api::volumes::Volume;
use mill_api::{Api, ClientError, Code};
use mill_model::{Failure, NodeName, Phase, Workload};
use tokio::time::{sleep, timeout};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::run_state::{self, RunOptions};
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::selection::{self, SshArgs, Target};
use crate::machines::{join_names, wait};
use crate::storage::volumes::mirrors;
use crate::ui::signals::interruptible;
use crate::ui::{Ui, count, duration};

/// A user who has pressed Ctrl-C waits for the resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// `ufw limit` blocks an address from its sixth connection in 30 s, for as long as it keeps trying.
const LOGIN_INTERVAL: Duration = Duration::from_secs(7);

/// Reboot nodes over SSH, one at a time
///
/// Moves each node's stateless replicas to other nodes and waits for its tasks. Mirrored volumes switch to their second
/// node, once they are in sync. Other volumes stay in place, so their services pause during the reboot; the command lists
/// them and asks first. It reboots the leader last, and refuses to reboot a node that the quorum depends on. After each node, it waits until the cluster is as healthy as before, and
/// stops at the first problem.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("which").args(["nodes", "all"]).required(true))]
pub(crate) struct RebootArgs {
    /// Nodes to reboot
    #[arg(value_name = "NODE")]
    nodes: Vec<NodeName>,

    /// Reboot all nodes
    #[arg(long)]
    all: bool,

    /// Time limit for each step on a node: moving its work, booting, becoming healthy, and each tenth of a mirror's copy
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    timeout: Duration,

    /// Skip the confirmation
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    ssh: SshArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// The state of a run, which tells what to undo if it stops.
struct Run<'a> {
    api: Api,
    args: &'a RebootArgs,
    /// The services whose pause the user has accepted.
    accepted: BTreeSet<Workload>,
    /// The node that this command has drained and not yet resumed.
    drained: Option<NodeName>,
    /// The nodes that were told to reboot.
    rebooted: Vec<NodeName>,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &RebootArgs) -> Result<(), CliError> {
    let (api, status) = selection::connect_to_cluster(invocation).await?;
    let nodes = selection::select(&status, &args.nodes)?;
    let voters = api.quorum().await?;
    nodes.iter().try_for_each(|node| quorum::check(&voters, &status.nodes, &node.name))?;
    let mut targets = selection::log_in(ui, invocation, &args.ssh, &nodes).await?;
    targets.iter().try_for_each(check_machine)?;
    selection::put_leader_last(&mut targets, &status);
    let mut run = Run { api, args, accepted: BTreeSet::new(), drained: None, rebooted: vec![] };
    // The forecast for a mirror that is catching up would be a pause.
    let names: Vec<&NodeName> = targets.iter().map(|target| &target.node.name).collect();
    run.wait_for_mirrors(ui, &names).await?;
    let volumes = run.api.volumes().await?;
    for Target { node, .. } in &targets {
        let forecast = run.forecast(&node.name).await?;
        let is_only_manager = quorum::is_only_manager(&status.nodes, &node.name);
        ui.say(&notice::describe(&node.name, &forecast, &volumes, is_only_manager))?;
        run.accepted.extend(notice::interrupted_services(&forecast).cloned());
    }
    ui.say("a node's own address is unreachable while it reboots; the names in `mill domain list` leave it first")?;
    ui.confirm(&format!("Reboot {}?", count(targets.len(), "node")), args.yes)?;
    match interruptible(Box::pin(run.reboot_all(ui, &mut targets))).await {
        Ok(()) => ui.answer(&serde_json::json!({"rebooted": run.rebooted}), |_, _| String::new()),
        Err(error) => Err(run.stop(error, &targets).await),
    }
}

fn check_machine(Target { node, machine }: &Target) -> Result<(), CliError> {
    let refused = |reason| {
        CliError::new(Exit::Refused, format!("{} can't be rebooted from here", node.name)).because(reason)
    };
    let own_boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    if machine.facts.boot_id() == own_boot.trim() {
        return Err(refused("this command runs on it, and would end with the reboot")
            .hint("run it on another machine"));
    }
    if !machine.facts.has_systemd() {
        return Err(refused("it doesn't run systemd")
            .hint("use `mill drain`, reboot it yourself, and run `mill resume`"));
    }
    Ok(())
}

impl Run<'_> {
    async fn forecast(&self, node: &NodeName) -> Result<RebootForecast, CliError> {
        self.api.call(REBOOT_FORECAST, node, &()).await.map_err(|error| match &error {
            ClientError::Refused(refused) if refused.code == Code::NotFound => CliError::from(error)
                .hint("if the nodes run an older version of Mill, run `mill upgrade` first"),
            _ => error.into(),
        })
    }

    async fn reboot_all(&mut self, ui: &mut Ui<'_>, targets: &mut [Target]) -> Result<(), CliError> {
        let mut status = self.api.status().await?;
        while let Some(pending) = targets.get_mut(self.rebooted.len()..) {
            selection::put_leader_last(pending, &status);
            let Some(target) = pending.first() else { break };
            self.wait_for_mirrors(ui, &[&target.node.name]).await?;
            self.drain(ui, &target.node.name, &status).await?;
            self.reboot(ui, target).await?;
            self.start_exited(ui, &status).await?;
            self.wait_for_mirrors(ui, &[&target.node.name]).await?;
            status = wait::recovery(ui, &self.api, &status, self.args.timeout, |_| None).await?;
            ui.say(&format!("{}: back and healthy", target.node.name))?;
        }
        Ok(())
    }

    /// Waits for the mirrors that are catching up from or to these nodes. Like other earlier problems, theirs don't block maintenance.
    async fn wait_for_mirrors(&self, ui: &mut Ui<'_>, nodes: &[&NodeName]) -> Result<(), CliError> {
        let is_meant = |volume: &Volume| {
            let secondary = volume.mirror.as_ref().and_then(|mirror| mirror.node.as_ref());
            nodes.iter().any(|node| volume.node == **node || secondary == Some(node))
        };
        let list = async || Ok(self.api.volumes().await?);
        let behind = mirrors::wait(ui, self.args.timeout, list, is_meant).await?;
        match behind.iter().find(|volume| volume.mirror.as_ref().is_some_and(|it| it.problem.is_none())) {
            Some(volume) => Err(CliError::new(Exit::Failed, format!("gave up waiting for {}", volume.id()))
                .because(format!(
                    "{}, with no progress for {}",
                    mirrors::describe(volume),
                    duration(self.args.timeout)
                ))
                .hint("a large volume may need a longer `--timeout`")),
            None => Ok(()),
        }
    }

    /// Starts the services that ran before, and whose restart policy leaves them stopped after a boot.
    async fn start_exited(&self, ui: &mut Ui<'_>, before: &Status) -> Result<(), CliError> {
        let mut exited = self.api.allocs(&AllocQuery::default()).await?;
        exited.retain(|alloc| {
            let failure = alloc.last_end.as_ref().and_then(|end| end.failure.as_ref());
            alloc.phase == Phase::Completed && failure == Some(&Failure::NodeDown)
        });
        let mut services = before.services.clone();
        services
            .retain(|service| service.healthy > 0 && exited.iter().any(|it| it.workload == service.workload));
        run_state::start(ui, &self.api, &RunOptions { services, ..RunOptions::default() }).await?;
        Ok(())
    }

    /// Returns when the node can go down.
    async fn drain(&mut self, ui: &mut Ui<'_>, name: &NodeName, status: &Status) -> Result<(), CliError> {
        ui.say(&format!("{name}: moving stateless replicas away"))?;
        // A full drain is the user's own, and stays as it is.
        if !self.forecast(name).await?.drains_volumes {
            self.drained = Some(name.clone());
            self.api.call(DRAIN_STATELESS, name, &()).await?;
        }
        let is_only_manager = quorum::is_only_manager(&status.nodes, name);
        let is_ready = async || {
            let forecast = self.forecast(name).await?;
            let mut unexpected =
                notice::interrupted_services(&forecast).filter(|it| !self.accepted.contains(it));
            if let Some(service) = unexpected.next().filter(|_| !self.args.yes) {
                return Err(CliError::new(
                    Exit::Refused,
                    format!("{service} would pause too, which wasn't announced"),
                ));
            }
            if let Some(obstacle) = notice::remaining_work(name, &forecast) {
                return Ok(Some(obstacle));
            }
            // A stop-first replica leaves before its replacement is healthy.
            let staying: Vec<&Workload> = forecast.workloads.iter().map(|impact| &impact.workload).collect();
            let mut now = self.api.status().await?;
            now.services.retain(|service| !staying.contains(&&service.workload));
            let voters = self.api.quorum().await?;
            let needs_vote = !is_only_manager && !quorum::survives_without(&voters, &now.nodes, name);
            Ok(wait::regression(status, &now)
                .or_else(|| needs_vote.then(|| format!("the quorum depends on {name}"))))
        };
        wait::until(ui, self.args.timeout, is_ready).await
    }

    /// Returns when the node is up again, and may get work.
    async fn reboot(&mut self, ui: &mut Ui<'_>, Target { node, machine }: &Target) -> Result<(), CliError> {
        let name = &node.name;
        ui.say(&format!("{name}: rebooting"))?;
        let boot = machine.read_facts().await?;
        machine.reboot().await?;
        self.rebooted.push(name.clone());
        let is_back = async || {
            sleep(LOGIN_INTERVAL).await;
            // A connection from before the reboot would hang.
            machine.disconnect();
            Ok(match machine.read_facts().await {
                Ok(now) => {
                    (now.boot_id() == boot.boot_id()).then(|| format!("{name} is still shutting down"))
                }
                Err(error) => {
                    let output =
                        error.because.iter().filter_map(|because| because.log_tail.last()).next_back();
                    Some(format!("{name} isn't back yet: {}", output.unwrap_or(&error.message)))
                }
            })
        };
        wait::until(ui, self.args.timeout, is_back).await?;
        let has_daemon = async || {
            let has_leader = machine.status().await?.is_some_and(|status| status.leader.is_some());
            if has_leader && self.drained.is_some() {
                self.api.resume_node(name).await?;
            }
            Ok((!has_leader).then(|| format!("{name} hasn't rejoined the cluster yet")))
        };
        wait::until(ui, self.args.timeout, has_daemon).await?;
        self.drained = None;
        Ok(())
    }

    /// Resumes the drained node, and says how to continue.
    async fn stop(&self, cause: CliError, targets: &[Target]) -> CliError {
        let mut hints: Vec<String> =
            cause.hint.iter().filter(|_| cause.exit != Exit::Interrupted).cloned().collect();
        if let Some(node) = &self.drained
            && !matches!(timeout(RESUME_TIMEOUT, self.api.resume_node(node)).await, Ok(Ok(_)))
        {
            hints.push(format!("{node} may still be drained: run `mill resume {node}`"));
        }
        let names = targets.iter().map(|target| &target.node.name);
        let pending = join_names(names.filter(|name| !self.rebooted.contains(name)), " ");
        hints.push(match pending.as_str() {
            "" => "`mill status` shows the state of the cluster".to_owned(),
            pending => format!("check `mill status`, and continue with `mill reboot {pending}`"),
        });
        let message = match self.rebooted.as_slice() {
            [] => "no node was rebooted".to_owned(),
            rebooted => format!("stopped after the reboot of {}", join_names(rebooted, ", ")),
        };
        cause.context(message).hint(hints.join("; "))
    }
}
