//! `mill drain`, `resume`, `remove`, `leave`: nodes that are to do less.

mod domains;
mod images;
mod last_copies;
mod losses;
mod mirrors;
mod removal;
mod replacements;

use std::time::Duration;

use clap::Args;
use mill_api::allocs::{Alloc, AllocQuery, WorkloadKind};
use mill_api::client::ClientError;
use mill_api::daemon::DaemonState;
use mill_api::nodes::{DRAIN_SEVERAL, DrainRequest, Node, NodeState, RemoveQuery};
use mill_api::plan::NodeRefusal;
use mill_api::volumes::Volume;
use mill_api::{Api, ApiError, Code};
use mill_model::{NodeName, Workload};
use tokio::time::{Instant, sleep};

use self::losses::Losses;
pub(crate) use self::removal::{RemoveArgs, remove};
use self::removal::{routes_for_reminder, tell_removed};
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::unanswered;
use crate::machines::protection::Protection;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

/// Interval for checking which allocs are left. It is short because a person waits.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Time after which the reasons for the remaining allocs are shown. Most successors are healthy sooner.
const EXPLAINED_AFTER: Duration = Duration::from_secs(3);

/// Names of what is left that are said before the rest is only counted.
const NAMES_SHOWN: usize = 5;

/// Move all workloads off a node and stop scheduling on it
///
/// Replacement replicas start on other nodes first, as in a rolling update. Tasks run to completion. Volumes move with
/// their services, as with `mill volume move`. A mirror on the node is copied to another, and its volume has no automatic
/// failover meanwhile. Once the node is empty, the command waits up to 90 seconds for the moved
/// services to be healthy. Ctrl-C leaves the drain running; use `mill resume` to cancel it.
///
/// Several nodes are drained together, so that nothing moves from one of them to another.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Names of the nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeName>,

    /// Fail if the node isn't empty after this duration, such as 10m. The drain continues
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    deadline: Option<Duration>,

    /// Don't wait for the operation to finish
    #[arg(short, long, conflicts_with = "deadline")]
    detach: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Allow scheduling on a drained node again
///
/// Replicas are rebalanced onto the node after 30 seconds, unless you disabled this with `mill settings rebalance=off`.
#[derive(Debug, Args)]
pub(crate) struct ResumeArgs {
    /// Names of the nodes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeName>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Drain this node and leave the cluster
///
/// It waits one TTL for the names in `mill domain list`. The daemon keeps running, ready for `mill join`. The last node of a cluster can't leave: use `mill clean` there
/// instead.
#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave after this duration, such as 10m, even if the node isn't empty. Remaining containers are stopped
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    deadline: Option<Duration>,

    /// Skip the confirmation for volumes and images that exist only on this node
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn drain(ui: &mut Ui<'_>, api: &Api, args: &DrainArgs) -> Result<(), CliError> {
    let begun = Instant::now();
    let time_left = || args.deadline.map(|deadline| deadline.saturating_sub(begun.elapsed()));
    let services = replacements::healthy_on(api, &args.nodes).await?;
    let mirrored = mirrors::primaries_on(api, &args.nodes).await;
    let protection = Protection::before_change(api).await;
    let nodes = match args.nodes.as_slice() {
        [only] => vec![api.drain_node(only).await?],
        all => api.call(DRAIN_SEVERAL, &(), &DrainRequest { nodes: all.to_vec() }).await?,
    };
    if args.detach {
        protection.warn_of_losses(ui, api).await?;
        return tell(ui, &args.nodes, nodes.into_iter().map(|node| (node, "is draining".to_owned())));
    }

    let mut drained = vec![];
    for Node { name, .. } in &nodes {
        match empty(ui, api, name, time_left()).await? {
            // Several nodes are drained in order to remove them.
            DrainOutcome::Nothing { keeps: Some(data @ (KeptData::Volume | KeptData::Image)), .. }
                if nodes.len() > 1 =>
            {
                return Err(CliError::new(Exit::Failed, format!("{name} still has {}", data.describe()))
                    .because("no other node can take it; the drain continues")
                    .hint(
                        "remove the obstacle, and run the command again; `mill resume` cancels the drain",
                    ));
            }
            DrainOutcome::Nothing { node, keeps: Some(data) } => {
                drained.push((*node, format!("is drained, but still has {}", data.describe())));
            }
            DrainOutcome::Nothing { node, keeps: None } => drained.push((*node, "is empty".to_owned())),
            DrainOutcome::Some => {
                return Err(CliError::new(Exit::Failed, format!("{name} isn't empty yet"))
                    .because("the deadline has passed; the drain continues")
                    .hint("`mill why NAME` explains why a workload can't be moved; `mill resume` cancels the drain"));
            }
            DrainOutcome::Interrupted => return Err(left_to_itself(name, &args.nodes)),
        }
    }
    replacements::wait(ui, api, services, time_left()).await?;
    mirrors::wait_for_moved(ui, api, &mirrored, args.deadline.is_none()).await?;
    protection.warn_of_losses(ui, api).await?;
    tell(ui, &args.nodes, drained)
}

pub(crate) async fn resume(ui: &mut Ui<'_>, api: &Api, args: &ResumeArgs) -> Result<(), CliError> {
    if args.nodes.len() > 1 {
        find_all(&api.nodes().await?, &args.nodes)?;
    }
    let mut resumed = vec![];
    for name in &args.nodes {
        resumed.push((api.resume_node(name).await?, "is schedulable".to_owned()));
    }
    tell(ui, &args.nodes, resumed)
}

/// Returns each named node once. A command checks all names before it changes the first node.
fn find_all<'a>(all: &'a [Node], names: &[NodeName]) -> Result<Vec<&'a Node>, CliError> {
    match names.iter().find(|name| all.iter().all(|node| node.name != **name)) {
        Some(name) => {
            let error = ApiError::new(Code::NotFound, format!("there is no node `{name}`"));
            Err(ClientError::Refused(Box::new(error.hint("`mill nodes` lists them; nothing was changed")))
                .into())
        }
        None => Ok(all.iter().filter(|node| names.contains(&node.name)).collect()),
    }
}

pub(crate) async fn leave(ui: &mut Ui<'_>, api: &Api, args: &LeaveArgs) -> Result<(), CliError> {
    let name = api.daemon().await.map_err(unanswered)?.node;
    if api.nodes().await?.len() < 2 {
        return Err(CliError::new(Exit::Failed, "this is the cluster's only machine")
            .because("leaving would destroy the cluster and its state")
            .hint("use `mill clean` to remove Mill's resources from this machine"));
    }
    let begun = Instant::now();
    let protection = Protection::before_change(api).await;
    protection.warn_of_removal(ui, std::slice::from_ref(&name))?;
    api.drain_node(&name).await?;
    match empty(ui, api, &name, args.deadline).await? {
        DrainOutcome::Nothing { .. } | DrainOutcome::Some => {}
        DrainOutcome::Interrupted => {
            return Err(
                left_to_itself(&name, std::slice::from_ref(&name)).because("the node is still a member")
            );
        }
    }
    protection.warn_of_losses(ui, api).await?;
    let losses = Losses::find(api, std::slice::from_ref(&name)).await?;
    // A volume is found again if the machine returns, so a script may continue. The server refuses the loss of an image only without `force`.
    let yes = args.yes || ui.asks.is_none() && losses.reachable_image().is_none();
    losses.confirm(ui, yes).map_err(|error| CliError {
        hint: Some(format!(
            "{name} is still a member, and drained; `mill resume {name}` makes it schedulable again"
        )),
        ..error
    })?;
    let time_left = args.deadline.map(|deadline| deadline.saturating_sub(begun.elapsed()));
    tokio::select! {
        waited = domains::wait_for_resolvers(ui, api, &name, time_left) => waited?,
        () = interrupted() => return Err(left_to_itself(&name, std::slice::from_ref(&name)).because("the node is still a member")),
    }
    let routes = routes_for_reminder(api).await;
    let node = api.remove_node(&name, RemoveQuery { force: true }).await?;
    // The daemon ends what is left and starts anew, so it doesn't answer for a moment.
    while !matches!(api.daemon().await, Ok(daemon) if daemon.state == DaemonState::Idle) {
        sleep(LOOK_EVERY).await;
    }
    tell_removed(ui, &node, &routes, "has left the cluster")
}

/// Returns the error for a node that isn't empty yet. It must be an error, so that `mill drain node-2 && reboot`
/// doesn't reboot the node too early.
fn left_to_itself(node: &NodeName, all: &[NodeName]) -> CliError {
    CliError::new(Exit::Interrupted, format!("{node} isn't empty yet; the drain continues"))
        .hint(format!("to cancel the drain, run `mill resume {}`", joined(all)))
}

fn joined(names: &[NodeName]) -> String {
    names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(" ")
}

/// The JSON answer is a list if several names were given.
fn tell(
    ui: &mut Ui<'_>,
    names: &[NodeName],
    results: impl IntoIterator<Item = (Node, String)>,
) -> Result<(), CliError> {
    if !ui.json {
        return results.into_iter().try_for_each(|(node, what)| ui.say(&format!("{} {what}", node.name)));
    }
    let nodes: Vec<Node> = results.into_iter().map(|(node, _)| node).collect();
    match (names, nodes.as_slice()) {
        ([_], [only]) => ui.answer(only, |_, _| String::new()),
        _ => ui.answer(&nodes, |_, _| String::new()),
    }
}

enum DrainOutcome {
    Nothing {
        node: Box<Node>,
        keeps: Option<KeptData>,
    },
    /// Something runs there, and the time is over.
    Some,
    Interrupted,
}

/// Data that no other node can take.
#[derive(Clone, Copy)]
enum KeptData {
    Volume,
    Image,
    Mirror,
}

impl KeptData {
    const fn describe(self) -> &'static str {
        match self {
            Self::Volume => "a volume",
            Self::Image => "an image",
            Self::Mirror => "a mirror",
        }
    }
}

/// Waits until nothing runs on a node, and says what is left meanwhile.
async fn empty(
    ui: &mut Ui<'_>,
    api: &Api,
    name: &NodeName,
    deadline: Option<Duration>,
) -> Result<DrainOutcome, CliError> {
    let begun = Instant::now();
    let mut interrupted = std::pin::pin!(interrupted());
    let (mut said, mut said_at) = (String::new(), Some(begun));
    loop {
        match look(api, name, begun.elapsed()).await {
            Ok(Contents { node, allocs: left, volumes, mirrored, last_copies, images, down }) => {
                let data = || stuck(&volumes, &node).chain(last_copies.iter().cloned());
                let reasons = || data().chain(images.staying.clone()).chain(mirrors::staying(&mirrored));
                let moving = volumes.iter().filter_map(|it| {
                    let trouble = it.stuck.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
                    let to = it.moving_to.as_ref()?;
                    let state = if down.contains(to) { ", which is down" } else { "" };
                    Some(format!("the volume {} (moves to {to}{state}{trouble})", it.id()))
                });
                let allocs = left.iter().map(|alloc| alloc.id.to_string());
                let names = list(
                    &allocs
                        .chain(moving)
                        .chain(mirrors::leaving(&mirrored))
                        .chain(images.leaving.clone())
                        .collect::<Vec<_>>(),
                );
                if names.is_empty() {
                    reasons().chain(images.uncopied.clone()).try_for_each(|reason| ui.say(&reason))?;
                    let keeps = (data().next().map(|_| KeptData::Volume))
                        .or_else(|| images.staying.first().map(|_| KeptData::Image))
                        .or_else(|| mirrors::staying(&mirrored).next().map(|_| KeptData::Mirror));
                    return Ok(DrainOutcome::Nothing { node: Box::new(node), keeps });
                }
                if names != said {
                    ui.say(&format!("still on {name}: {names}"))?;
                    (said, said_at) = (names, Some(Instant::now()));
                }
                if said_at.is_some_and(|at| at.elapsed() >= EXPLAINED_AFTER) {
                    said_at = None;
                    for reason in why(api, &left).await.into_iter().chain(reasons()) {
                        ui.say(&reason)?;
                    }
                }
            }
            // The node that is asked may be the one that goes.
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        if deadline.is_some_and(|deadline| begun.elapsed() >= deadline) {
            return Ok(DrainOutcome::Some);
        }
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            () = &mut interrupted => return Ok(DrainOutcome::Interrupted),
        }
    }
}

/// Returns the reasons why these allocs are on their nodes. Reasons that can't be found out are left out.
async fn why(api: &Api, left: &[Alloc]) -> Vec<String> {
    let mut workloads: Vec<(&Workload, WorkloadKind)> =
        left.iter().map(|alloc| (&alloc.workload, alloc.kind)).collect();
    workloads.dedup();
    let mut reasons = vec![];
    for (workload, kind) in workloads.into_iter().take(NAMES_SHOWN) {
        if kind == WorkloadKind::Task {
            reasons.push(format!("  waiting for {workload} to finish; stop it with `mill kill`"));
            continue;
        }
        let Ok(why) = api.why(workload).await else { continue };
        let placeless = why.reasons.iter().filter(|reason| !reason.nodes.is_empty());
        reasons.extend(placeless.map(|reason| {
            format!("  {workload} stays: {}: {}", reason.what, NodeRefusal::in_short(&reason.nodes))
        }));
    }
    reasons
}

/// Gives a reason for each volume that isn't leaving. The leader has none for a volume that it can't even try to move.
fn stuck(volumes: &[Volume], node: &Node) -> impl Iterator<Item = String> {
    let untried = if node.state == NodeState::Down { "its node is down" } else { "no move has begun" };
    volumes.iter().filter_map(move |volume| {
        let has_data_here = volume.moving_to.is_none() && !volume.deleted && volume.cloud.is_none();
        let untried = if volume.directory.is_some() { "it is a directory of the node" } else { untried };
        let reason = volume.stays_because.as_deref().or(has_data_here.then_some(untried))?;
        Some(format!("  the volume {} stays: {reason}", volume.id()))
    })
}

/// A node, and what is left on it.
struct Contents {
    node: Node,
    allocs: Vec<Alloc>,
    volumes: Vec<Volume>,
    /// The volumes of other nodes of which it has a copy.
    mirrored: Vec<Volume>,
    /// A line for each volume of another node that only this one could recover.
    last_copies: Vec<String>,
    images: images::Remaining,
    /// The cluster's nodes that are down.
    down: Vec<NodeName>,
}

async fn look(api: &Api, name: &NodeName, waited: Duration) -> Result<Contents, ClientError> {
    let gone = || {
        let gone = ApiError::new(Code::NotFound, format!("there is no node `{name}` any more"));
        ClientError::Refused(Box::new(gone))
    };
    let nodes = api.nodes().await?;
    let node = nodes.iter().find(|node| node.name == *name).cloned().ok_or_else(gone)?;
    let images = images::remaining(&images::list(api).await?, &nodes, name, waited);
    let volumes = api.volumes().await?;
    let last_copies =
        volumes.iter().filter(|volume| last_copies::is_only_on(volume, &nodes, std::slice::from_ref(name)));
    let last_copies = last_copies.map(last_copies::describe).collect();
    let down = nodes.into_iter().filter(|node| node.state == NodeState::Down).map(|node| node.name).collect();
    let allocs = if node.allocs == 0 { vec![] } else { api.allocs(&AllocQuery::default()).await? };
    let mut mine = allocs;
    mine.retain(|alloc| alloc.node == *name && !alloc.phase.is_terminal());
    mine.sort_by(|a, b| (&a.workload, &a.id).cmp(&(&b.workload, &b.id)));
    let (mirrored, mut volumes): (_, Vec<_>) =
        volumes.into_iter().partition(|volume| mirrors::is_on(volume, name));
    volumes.retain(|volume| volume.node == *name && !volume.node_removed);
    Ok(Contents { node, allocs: mine, volumes, mirrored, last_copies, images, down })
}

fn list(names: &[String]) -> String {
    let shown = names.iter().take(NAMES_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn node_that_is_down_keeps_its_volume() {
        let node = Node { state: NodeState::Down, ..fixtures::nodes().remove(0) };
        let kept = Volume {
            moving_to: None,
            stays_because: None,
            deleted: false,
            cloud: None,
            ..fixtures::volumes().remove(2)
        };
        let expected = format!("  the volume {} stays: its node is down", kept.id());
        let volumes = [Volume { deleted: true, ..kept.clone() }, kept];
        assert!(stuck(&volumes, &node).eq([expected]));
    }

    #[test]
    fn many_names_are_counted() {
        let names: Vec<String> = (1..8).map(|number| format!("web-{number}")).collect();
        assert_eq!(list(&names), "web-1, web-2, web-3, web-4, web-5 and 2 more");
        assert_eq!(list(&names[..2]), "web-1, web-2");
    }
}
