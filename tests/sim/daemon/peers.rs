//! Simulates the exchange between this node's log and the logs of other nodes: messages, states, and write requests
//! to the leader.

use mill_consensus::{OutgoingMessage, Role};
use mill_fsm::{Entry, request_of};
use mill_model::NodeId;
use mill_volume::OperationError;

use super::raft::{Proposer, Raft};
use super::{MailboxId, SimMessage};
use crate::world::log::note;
use crate::world::wire::InFlightMessage;
use crate::world::{SimResult, World, broken};

/// States that are kept for nodes that lack too much of the log.
const STATES_KEPT: usize = 2;

impl Raft {
    pub(crate) const fn applied(&self) -> u64 {
        self.applied
    }

    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.replica.members().voters.into_iter().map(NodeId).collect()
    }

    pub(crate) fn follows(&self) -> bool {
        matches!(self.replica.role(), Role::Follower { leader: Some(_) })
    }

    pub(crate) fn has_applied_log_of(&self, other: &Self) -> bool {
        self.replica.term() == other.replica.term() && self.applied() >= other.replica.last_index()
    }

    /// Keeps a state that is written down.
    pub(super) fn hold(&mut self, index: u64, state: Vec<u8>) {
        self.states.push_back((index, state));
        while self.states.len() > STATES_KEPT {
            self.states.pop_front();
        }
    }
}

impl World {
    pub(super) fn send_all(&mut self, messages: Vec<OutgoingMessage>) -> SimResult {
        for out in messages {
            let to = NodeId(out.to);
            let Some(index) = out.snapshot else {
                self.send(to, InFlightMessage::Log(out, None));
                continue;
            };
            let states = &self.daemon()?.raft.states;
            let state = states.iter().find(|(kept, _)| *kept == index).map(|(_, state)| state.clone());
            match state {
                Some(state) => {
                    note!(self, "{to} lacks much of the log, and is given the state as of {index}");
                    self.send(to, InFlightMessage::Log(out, Some(state)));
                }
                None => self.send(self.here.id, InFlightMessage::StateSent { to, arrived: false }),
            }
        }
        Ok(())
    }

    /// Another log has said something.
    pub(crate) fn log_hears(&mut self, out: &OutgoingMessage, state: Option<Vec<u8>>) -> SimResult {
        let replica = &mut self.daemon()?.raft.replica;
        // What is refused is stale, and changes nothing.
        let _ = match state {
            Some(state) => replica.message_with_state(&out.message, state),
            None => replica.message(&out.message),
        };
        self.raft_goes_on()
    }

    pub(crate) fn state_sent(&mut self, to: NodeId, arrived: bool) -> SimResult {
        self.daemon()?.raft.replica.snapshot_sent(to.0, arrived);
        self.raft_goes_on()
    }

    /// Has the leader write it, if there is one.
    pub(super) fn forward(&mut self, entry: &Entry, by: Proposer) -> SimResult {
        if !self.is_cluster() {
            return broken("the only node doesn't lead, and something is proposed");
        }
        let replica = &self.daemon()?.raft.replica;
        let (leader, term) = (replica.leader(), replica.term());
        let Some(leader) = leader.map(NodeId).filter(|leader| *leader != self.here.id) else {
            return self.not_written(&by);
        };
        let request = self.number();
        self.daemon()?.raft.sent.insert(request, by);
        self.send(leader, InFlightMessage::Write { entry: entry.encode_for(request), term });
        Ok(())
    }

    /// Takes another node's entry into the log, with this one's time.
    pub(crate) fn take(&mut self, entry: &[u8], term: u64) -> SimResult {
        let (wall, up) = (self.wall(), self.up());
        let raft = &mut self.daemon()?.raft;
        if raft.replica.role() != Role::Leader || raft.replica.term() != term {
            return Ok(());
        }
        let (Ok(read), Some(request)) = (Entry::decode(entry), request_of(entry)) else {
            return broken("an entry that was sent can't be read");
        };
        let now = raft.pace.now(wall, up, &raft.cluster).now;
        let removes = read.command.removes();
        if let Some(node) = removes
            && !self.can_remove(node)?
        {
            return Ok(());
        }
        // The sender learns the result from the log.
        let raft = &mut self.daemon()?.raft;
        let placed = raft.replica.propose(Entry { now, command: read.command }.encode_for(request));
        raft.removing = placed.ok().filter(|_| removes.is_some()).map_or(raft.removing, |place| place.index);
        self.raft_goes_on()
    }

    /// The log doesn't take it. A user sees that; what is decided is decided again.
    pub(super) fn not_written(&mut self, by: &Proposer) -> SimResult {
        match by {
            Proposer::Leader => {
                self.daemon()?.post(MailboxId::Leader, SimMessage::Decided { applied: false });
            }
            Proposer::Session { node, .. } => self.session_ends(*node),
            Proposer::Volume(number) => {
                self.finish_operation(*number, Err(OperationError::unavailable("there is no leader")));
            }
            Proposer::Node | Proposer::User => {}
        }
        Ok(())
    }

    /// Ends this node's leadership, because another node leads or none does.
    pub(super) fn end_reign(&mut self) -> SimResult {
        let daemon = self.daemon()?;
        if daemon.leader.take().is_some() {
            daemon.burn(&MailboxId::Leader);
            let nodes = std::mem::take(&mut daemon.talks).into_keys();
            nodes.for_each(|node| daemon.burn(&MailboxId::Session(node)));
            note!(self, "it leads no more");
        }
        self.wake_volumes()
    }
}
