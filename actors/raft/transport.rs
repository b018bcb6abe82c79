//! Sends the messages of this node's log to the logs of other nodes.
//!
//! One courier per node keeps the messages in order, and drops them if the node can't be reached: important messages
//! are repeated. A state is sent separately, so that it delays nothing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mill_consensus::OutgoingMessage;
use mill_fsm::Cluster;
use mill_model::limits::STATE_PART_BYTES;
use mill_model::{NodeId, Timings};
use mill_rpc::v1::log_client::LogClient;
use mill_rpc::v1::{ExchangeRequest, OfferStateRequest, SendStateRequest};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;
use tonic::{Code, Status};
use tracing::{debug, info, warn};

use super::{Msg, Raft};
use crate::kit::{ActorContext, TaskHandle};
use crate::rpc::Peers;

/// Messages that may wait for a node: four times as many as the log has on their way to it.
const WAITING_MAX: usize = 256;

/// Attempts to send a state before the log is told that it didn't arrive, and announces a newer one. Each goes on where the
/// last one stopped.
const STATE_ATTEMPTS: u32 = 5;

/// States that are kept for nodes that lack too much of the log: the last one that was written down, and the one before,
/// which may have been announced a moment ago.
const STATES_KEPT: usize = 2;

/// The others, as far as they were spoken to.
pub(super) struct PeerTransport {
    peers: Peers,
    couriers: BTreeMap<NodeId, Courier>,
    /// By the index as of which each is.
    states: VecDeque<(u64, Cluster)>,
    sending: BTreeMap<NodeId, TaskHandle>,
}

struct Courier {
    messages: mpsc::Sender<Bytes>,
    _carrying: TaskHandle,
}

impl PeerTransport {
    pub(super) fn new(peers: Peers) -> Self {
        Self { peers, couriers: BTreeMap::new(), states: VecDeque::new(), sending: BTreeMap::new() }
    }

    pub(super) const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Keeps a state that is written down: it may have to be sent.
    pub(super) fn hold(&mut self, index: u64, cluster: Cluster) {
        self.states.push_back((index, cluster));
        while self.states.len() > STATES_KEPT {
            self.states.pop_front();
        }
    }

    /// Sends a message on its way. False: it is lost already.
    pub(super) fn send(&mut self, ctx: &ActorContext<Raft>, out: OutgoingMessage) -> bool {
        let node = NodeId(out.to);
        if let Some(index) = out.snapshot {
            return self.send_state(ctx, node, index, out.message);
        }
        self.courier(ctx, node).messages.try_send(out.message).is_ok()
    }

    /// Opens the line to a node, though there is nothing to say.
    pub(super) fn meet(&mut self, ctx: &ActorContext<Raft>, node: NodeId) {
        self.courier(ctx, node);
    }

    fn courier(&mut self, ctx: &ActorContext<Raft>, node: NodeId) -> &Courier {
        let peers = &self.peers;
        self.couriers.entry(node).or_insert_with(|| Courier::of(ctx, peers.clone(), node))
    }

    fn send_state(&mut self, ctx: &ActorContext<Raft>, node: NodeId, index: u64, message: Bytes) -> bool {
        let Some((_, state)) = self.states.iter().find(|(kept, _)| *kept == index) else { return false };
        info!(%node, index, "a node is far behind the Raft log; sending a snapshot");
        let (peers, timings, state) = (self.peers.clone(), Arc::clone(ctx.timings()), state.clone());
        let send = async move { give(&peers, node, message, state, &timings).await };
        let done = move |arrived: Result<bool, _>| {
            // One that panicked has sent nothing.
            Msg::StateSent { node, arrived: arrived.unwrap_or_default() }
        };
        self.sending.insert(node, ctx.spawn_task("state", send, done));
        true
    }

    pub(super) fn state_sent(&mut self, node: NodeId) {
        self.sending.remove(&node);
    }

    /// Speaks no more to those that are no members.
    pub(super) fn keep_only(&mut self, is_member: impl Fn(u64) -> bool) {
        self.couriers.retain(|node, _| is_member(node.0));
        self.sending.retain(|node, _| is_member(node.0));
    }
}

impl Courier {
    fn of(ctx: &ActorContext<Raft>, peers: Peers, node: NodeId) -> Self {
        let (messages, waiting) = mpsc::channel(WAITING_MAX);
        let (log, timings) = (ctx.address(), Arc::clone(ctx.timings()));
        let carry = async move {
            let waiting = Arc::new(Mutex::new(waiting));
            loop {
                let broken = carry(&peers, node, Arc::clone(&waiting)).await;
                debug!(%node, error = broken.message(), "a node can't be reached");
                let news = match broken.code() {
                    Code::PermissionDenied => Msg::Removed,
                    _ => Msg::Away(node),
                };
                // Gone with this task, if it can't be told.
                let _ = log.tell(news);
                sleep(timings.peer_rest).await;
                // What waited is stale by now.
                let mut waiting = waiting.lock().await;
                while waiting.try_recv().is_ok() {}
            }
        };
        // It has no end but its task's.
        Self {
            messages,
            _carrying: ctx.spawn_task("courier", carry, move |_: Result<(), _>| Msg::Away(node)),
        }
    }
}

/// Carries messages to a node until that doesn't go any more; why.
async fn carry(peers: &Peers, node: NodeId, waiting: Arc<Mutex<mpsc::Receiver<Bytes>>>) -> Status {
    let channel = match peers.to(node) {
        Ok(channel) => channel,
        Err(unknown) => return Status::unavailable(unknown.to_string()),
    };
    let address = peers.here().to_string();
    let messages = futures::stream::unfold((waiting, address), |(waiting, address)| async move {
        let message = waiting.lock().await.recv().await?;
        Some((ExchangeRequest { message, address }, (waiting, String::new())))
    });
    match LogClient::new(channel).exchange(messages).await {
        Ok(_) => Status::unavailable("the node has closed the stream"),
        Err(status) => status,
    }
}

/// Gives a node the state; whether it has it then.
async fn give(peers: &Peers, node: NodeId, message: Bytes, state: Cluster, timings: &Timings) -> bool {
    let written = tokio::task::spawn_blocking(move || {
        let state = state.to_snapshot();
        let digest = Sha256::digest(&state).to_vec();
        (Bytes::from(state), Bytes::from(digest))
    });
    let Ok((state, digest)) = written.await else { return false };
    for _ in 0..STATE_ATTEMPTS {
        match offer(peers, node, &message, &state, &digest).await {
            Ok(()) => return true,
            Err(status) => warn!(%node, error = status.message(), "the snapshot transfer was incomplete"),
        }
        sleep(timings.peer_rest).await;
    }
    false
}

/// Offers a state, and sends what the node hasn't of it. A connection that is silent for long is cut, so that this ends.
async fn offer(
    peers: &Peers,
    node: NodeId,
    message: &Bytes,
    state: &Bytes,
    digest: &Bytes,
) -> Result<(), Status> {
    let channel = peers.to(node).map_err(|unknown| Status::unavailable(unknown.to_string()))?;
    let mut client = LogClient::new(channel);
    let (message, digest) = (message.clone(), digest.clone());
    let offer = OfferStateRequest { message, length: state.len() as u64, digest };
    let held = client.offer_state(offer).await?.into_inner().held;
    let held = usize::try_from(held).unwrap_or(usize::MAX).min(state.len());
    let rest = futures::stream::unfold(state.slice(held..), |mut rest| async move {
        let part = rest.split_to(rest.len().min(STATE_PART_BYTES));
        (!part.is_empty()).then_some((SendStateRequest { part }, rest))
    });
    client.send_state(rest).await.map(drop)
}
