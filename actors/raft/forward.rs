//! Writes that this node doesn't lead: sent to the one that does, once.

use std::error::Error as _;
use std::sync::Arc;

use bytes::Bytes;
use mill_drivers_network::net::NetError;
use mill_fsm::request_of;
use mill_model::NodeId;
use mill_rpc::v1::ProposeRequest;
use mill_rpc::v1::log_client::LogClient;
use tonic::Status;

use super::pending_writes::WriteReply;
use super::service::refusal;
use super::{Msg, ProposeError, Raft};
use crate::kit::ActorContext;
use crate::rpc::Peers;

impl Raft {
    /// Has the leader write an entry, and waits for it to be applied here.
    pub(super) fn forward(&mut self, ctx: &ActorContext<Self>, entry: &mill_fsm::Entry, reply: WriteReply) {
        let (role, here) = (self.role, self.args.node);
        let Some(leader) = role.leader.filter(|leader| *leader != here) else {
            return reply.send(Err(ProposeError::NotLeader { leader: None }));
        };
        let request = self.next_request();
        let entry = Bytes::from(entry.encode_for(request));
        let (peers, timings) = (self.others.peers().clone(), Arc::clone(ctx.timings()));
        let send = async move {
            let asked = ask(&peers, leader, ProposeRequest { entry, term: role.term.0 });
            tokio::time::timeout(timings.write_deadline, asked).await.ok().flatten()
        };
        let done = move |answer: Result<Option<_>, _>| Msg::Sent { request, answer: answer.ok().flatten() };
        self.writes.sent(request, role.term.0, reply, ctx.spawn_task("forward", send, done));
    }

    /// No other entry has it, from this node or another.
    pub(super) fn next_request(&mut self) -> u64 {
        self.requests = self.requests.wrapping_add(1);
        // Nodes have small numbers, and a life of the daemon draws where it begins.
        self.args.node.0.wrapping_shl(48) ^ (self.requests & 0xFFFF_FFFF_FFFF)
    }

    /// Returns true if an entry has a number of this node, which means that this or an earlier life of the node
    /// requested the write.
    pub(super) fn has_sent(&self, entry: &[u8]) -> bool {
        request_of(entry).is_some_and(|request| request >> 48 == self.args.node.0 & 0xFFFF)
    }
}

/// Asks a leader to take an entry. `None`: it isn't known whether it has.
async fn ask(peers: &Peers, leader: NodeId, request: ProposeRequest) -> Option<Result<(), ProposeError>> {
    let Ok(channel) = peers.to(leader) else { return Some(Err(ProposeError::NotLeader { leader: None })) };
    match LogClient::new(channel).propose(request).await {
        Ok(answer) => Some(answer.into_inner().not_taken.map_or(Ok(()), |why| Err(refusal(&why)))),
        Err(status) if never_left(&status) => Some(Err(ProposeError::NotLeader { leader: None })),
        Err(_) => None,
    }
}

/// Returns true if there was no connection over which the entry could be sent.
fn never_left(status: &Status) -> bool {
    let mut next = status.source();
    while let Some(error) = next {
        if error.is::<NetError>() {
            return true;
        }
        next = error.source();
    }
    false
}
