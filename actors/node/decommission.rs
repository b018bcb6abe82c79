//! Ends this node's membership after the cluster has removed it, by its own request (`mill leave`) or not. Its
//! workloads are stopped and its identity is deleted.
//!
//! The node learns of its removal from its own state, or from other nodes, which refuse all its other requests. It
//! then receives no more orders, so it issues them itself, like a leader whose state has no allocs. The identity is
//! deleted at the start of the next life, when nothing of this life writes there any more. A mark on the disk makes
//! sure that a crash in between doesn't leave half a node.

use std::collections::BTreeSet;

use mill_actors::agent;
use mill_actors::kit::{ActorContext, Address, AskError, Crash};
use mill_actors::raft::PublishedState;
use mill_actors::recipient::Recipient;
use mill_control::dispatch::{Inventory, NodeEvent, Refusal};
use mill_control::leader::session::Session;
use mill_control::prefetch::PrefetchPlan;
use mill_drivers_runtime::containers::{ContainerError, Containers};
use mill_drivers_system::error_chain;
use mill_fsm::Cluster;
use mill_model::{NodeId, Term, Timings};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{Msg, Node};

/// No leader's orders come after these.
const LAST: Term = Term(u64::MAX);

impl Node {
    /// Begins to leave, if the cluster has removed this node.
    pub(super) fn leave_if_removed(&mut self, ctx: &ActorContext<Self>) {
        let Some(member) = &self.member else { return };
        let identity = &member.node.identity;
        let published = &self.args.published;
        let removed = *published.removed.borrow() || published.cluster.borrow().was_removed(identity.node);
        if !removed || self.farewell.is_some() {
            return;
        }
        warn!(node = %identity.name, "this node was removed from its cluster; stopping its containers");
        let (agent, node, timings) = (member.agent.clone(), identity.node, ctx.timings().clone());
        let (published, mesh) = (published.clone(), self.args.outside.mesh.clone());
        let drivers = self.args.outside.drivers.clone();
        let empty = async move {
            others_lead(&published, &timings).await;
            // A container on a frozen mirror can't be stopped in the usual way.
            for volume in drivers.volumes.marked_copies().keys() {
                if let Err(error) = drivers.volumes.stop_copy(volume).await {
                    warn!(%volume, error = error_chain(&error), "a mirror's device stays until the next boot");
                }
            }
            while let Err(error) = empty(&agent, node, &timings).await {
                info!(%error, "this node's containers haven't stopped yet");
                sleep(timings.leader_round).await;
            }
            while let Err(error) = remove_leftovers(&*drivers.containers).await {
                info!(%error, "a container of this node can't be removed yet");
                sleep(timings.leader_round).await;
            }
            if let Err(error) = drivers.datapath.remove_network().await {
                warn!(error = error_chain(&error), "the container network stays; `mill clean` removes it");
            }
            // The plane's end goes with the node's next life.
            if let Err(error) = mesh.clear().await {
                info!(%error, "the mesh's interface stays; `mill clean` removes it");
            }
        };
        self.farewell = Some(ctx.spawn_task("farewell", empty, Msg::Emptied));
    }

    /// Marks this node as one that belongs to no cluster any more, and begins a new life.
    pub(super) fn reset_identity(&self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let Some(identity) = self.identity() else { return Ok(()) };
        let now = self.args.outside.drivers.clock.now();
        let cluster = identity.cluster.get(..8).unwrap_or(&identity.cluster);
        let was = format!("it was {} of cluster {cluster}, and was removed from it at {now}", identity.name);
        self.args.home.leave(&was)?;
        let (actors, path) = (ctx.introspect(), ctx.path().as_str().to_owned());
        // The client that requested the removal must receive the answer first.
        let farewell = ctx.timings().api_farewell;
        tokio::spawn(async move {
            sleep(farewell).await;
            if let Err(error) = actors.restart(&path).await {
                warn!(%error, "the daemon is stopping; after a restart it belongs to no cluster");
            }
        });
        Ok(())
    }
}

/// Waits until another node leads, for as long as handing over takes: it takes this one out of the log.
async fn others_lead(published: &PublishedState, timings: &Timings) {
    let mut role = published.role.subscribe();
    drop(timeout(timings.hand_over_deadline, role.wait_for(|role| !role.is_leading)).await);
}

/// Removes containers that the agent doesn't know because their records are damaged. The node's next life has no agent that
/// would find them.
async fn remove_leftovers(containers: &dyn Containers) -> Result<(), ContainerError> {
    for name in containers.leftovers(&BTreeSet::new()).await? {
        containers.remove(&name).await?;
    }
    Ok(())
}

/// Has everything stopped and forgotten that an agent has.
async fn empty(agent: &Address<agent::Msg>, node: NodeId, timings: &Timings) -> Result<(), AskError> {
    let deadline = timings.ask_deadline;
    let (sender, mut heard) = mpsc::unbounded_channel();
    let path = agent.path().clone();
    let news = Recipient::new(move |news| {
        sender.send(news).map_err(|_| mill_actors::kit::ActorUnavailable { path: path.clone() })
    });
    let open = |reply| agent::Msg::Open { term: LAST, news, reply };
    let inventory: Result<Inventory, Refusal> = agent.ask(deadline, open).await?;
    let mut session = Session::open(node, LAST, &inventory.unwrap_or_default());
    let nobodys = Cluster::default();
    loop {
        for order in session.next(&nobodys, &PrefetchPlan::new()).orders {
            let ack = agent.ask(deadline, |reply| agent::Msg::Order { order, reply }).await?;
            session.acked(&ack);
        }
        if agent.ask(deadline, agent::Msg::List).await?.is_empty() {
            // What was left by an earlier life belongs to nothing either.
            drop(agent.ask(deadline, |reply| agent::Msg::CaughtUp { term: LAST, reply }).await?);
            return Ok(());
        }
        if let Ok(Some(NodeEvent::Statuses(batch))) = timeout(timings.leader_round, heard.recv()).await {
            drop(session.reported(&batch));
            let _ = agent.tell(agent::Msg::Acknowledged { sequence: batch.sequence });
        }
    }
}
