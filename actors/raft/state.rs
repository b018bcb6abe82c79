//! Holds the state of the log's actor and implements its operations.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use mill_consensus::{Committed, Payload, ProposalPosition, ProposeError as NotTaken, Role as RaftRole};
use mill_control::members::RemovalQuorum;
use mill_control::replica::{Config, Effects, Replica, Snapshot};
use mill_control::takeover::state_of_log;
use mill_drivers_storage::disk::{Directory, LogFiles};
use mill_fsm::{Cluster, Command, Entry, Halt, request_of};
use mill_model::{Leadership, NodeId, Term, Timings};
use mill_wal::{Recovery, recover};
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use super::disk::{LogMissing, open_directory, unreadable};
use super::pending_writes::{CompletedWrite, PendingWrites, WriteReply};
use super::reads::PendingReads;
use super::transport::PeerTransport;
use super::{Args, Msg, ProposeError, Takeover, audit};
use crate::kit::{ActorContext, Crash, Reply, TaskHandle, TimerHandle};

/// State of the log's actor.
pub struct Raft {
    pub(super) args: Args,
    pub(super) replica: Replica,
    pub(super) cluster: Cluster,
    pub(super) applied: u64,
    /// Index of the last log entry on disk when this life began.
    pub(super) recovered: u64,
    /// The same place, with its term: [`audit::end`].
    recovered_end: audit::End,
    pub(super) halted: Option<Halt>,
    pub(super) writes: PendingWrites,
    /// Numbers of entries that were sent to leaders.
    pub(super) requests: u64,
    reads: PendingReads,
    pub(super) others: PeerTransport,
    /// Answers that wait for the state to be published.
    answers: Vec<CompletedWrite>,
    pub(super) role: Leadership,
    /// Away while a batch is written.
    pub(super) directory: Option<Box<dyn Directory>>,
    /// The batch that is being written, and since when.
    pub(super) writing: Option<(TaskHandle, Instant)>,
    /// Reason that nothing can be written any more, and the time limit for another node to take the lead. After that
    /// this life ends with the error.
    pub(super) failed: Option<(Crash, TimerHandle)>,
    pub(super) snapshot: Option<TaskHandle>,
    /// Until a snapshot that found no room is tried again.
    pub(super) again: Option<TimerHandle>,
    /// The number of ticks that the timer stands for, and the timer.
    ticking: Option<(u32, TimerHandle)>,
    pub(super) changed: bool,
    /// The state isn't shown as it is known.
    pub(super) withheld: bool,
    /// Start of this life, from which all time spans here are counted.
    pub(super) begun: Instant,
    /// Something has changed that may change who takes part.
    pub(super) members_due: bool,
    /// Until that is looked at though nothing has changed.
    pub(super) look: Option<TimerHandle>,
    /// Time since which there has been no leader.
    leaderless: Option<Instant>,
    /// Index of the last entry by which this node has another removed.
    pub(super) removing: u64,
    /// Node to remove once the others can do without its vote, and the time of that request since [`Self::begun`].
    pub(super) leaving: Option<(NodeId, Duration)>,
    pub(super) removal_quorum: RemovalQuorum,
    /// Request to lead alone, until nothing is being written.
    pub(super) takeover: Option<Takeover>,
}

impl Raft {
    /// Opens the log. With [`Takeover::not_ahead`], this node leads alone from then on.
    pub(super) async fn open(
        ctx: &ActorContext<Self>,
        args: Args,
        not_ahead: Option<BTreeSet<NodeId>>,
    ) -> Result<Self, Crash> {
        let config = Config::new(args.node.0, args.seed);
        let limits = config.log;
        let directory = open_directory(&args, ctx.timings()).await?;
        let read = tokio::task::spawn_blocking(move || {
            let recovery = recover(&LogFiles(&*directory), limits).map_err(unreadable)?;
            Ok::<_, Crash>((directory, recovery))
        });
        let (directory, recovery) = read.await??;
        let recovered_end = audit::end(&recovery);
        let replica = match recovery {
            Recovery::Empty if args.had_state => return Err(LogMissing { directory: args.directory }.into()),
            Recovery::Empty if args.founds => {
                Replica::bootstrap(&config, args.log, Cluster::default().to_snapshot())?
            }
            // Its cluster gives it the state.
            Recovery::Empty => Replica::join(&config, args.log)?,
            Recovery::Log(recovered) => {
                if let Some(cut) = recovered.cut {
                    warn!(file = %cut.file, offset = cut.offset, bytes = cut.length, "truncated an incomplete write at the end of the Raft log");
                }
                info!(entries = recovered.entries.len(), "log recovered");
                let state = not_ahead.map(|nodes| {
                    state_of_log(&recovered, &|node| node != args.node && !nodes.contains(&node))
                });
                match state.transpose()? {
                    Some(state) => Replica::take_over(&config, *recovered, state)?,
                    None => Replica::open(&config, *recovered)?,
                }
            }
        };
        args.published.halted.send_replace(None);
        ctx.watch(args.published.down.subscribe(), || Msg::Members);
        let mut state = Self {
            cluster: Cluster::default(),
            applied: 0,
            recovered: replica.last_index(),
            recovered_end,
            replica,
            halted: None,
            writes: PendingWrites::default(),
            requests: args.seed,
            reads: PendingReads::new(args.seed),
            others: PeerTransport::new(args.peers.clone()),
            answers: vec![],
            role: Leadership::default(),
            directory: Some(directory),
            writing: None,
            failed: None,
            snapshot: None,
            again: None,
            ticking: None,
            changed: true,
            withheld: true,
            begun: Instant::now(),
            members_due: true,
            look: None,
            leaderless: None,
            removing: 0,
            leaving: None,
            removal_quorum: RemovalQuorum::default(),
            takeover: None,
            args,
        };
        state.tick(ctx);
        state.process_ready(ctx)?;
        Ok(state)
    }

    pub(super) fn tick(&mut self, ctx: &ActorContext<Self>) {
        let factor = *self.args.published.congestion_factor.borrow();
        self.replica.set_congestion_factor(factor);
        for _ in 0..self.ticking.as_ref().map_or(1, |(ticks, _)| *ticks) {
            self.replica.tick();
        }
        let ticks = u32::try_from(self.replica.ticks_at_once()).unwrap_or(1);
        self.ticking = Some((ticks, ctx.send_after(ctx.timings().raft_tick * ticks, Msg::Tick)));
        self.writes.forget_abandoned();
        self.reads.forget_abandoned();
        self.ask_others(ctx);
        // A node with a hanging disk keeps all clients waiting: it applies committed entries only after it has
        // written them.
        let hangs =
            |(_, since): &(TaskHandle, Instant)| since.elapsed() >= ctx.timings().disk_stall_timeout * factor;
        if self.writing.as_ref().is_some_and(hangs) {
            self.hand_over();
        }
    }

    /// Contacts the other nodes once there has been no leader for a while. A removed node receives nothing from them
    /// any more, and learns of its removal only from their refusal.
    fn ask_others(&mut self, ctx: &ActorContext<Self>) {
        if self.role.leader.is_some() || !self.cluster.is_bootstrapped() {
            return self.leaderless = None;
        }
        let since = *self.leaderless.get_or_insert_with(Instant::now);
        if since.elapsed() >= ctx.timings().peer_silence {
            // If all nodes connected to each other in every slow election, an overloaded cluster would never recover.
            let voters = self.replica.members().voters;
            let is_asked =
                |node: &NodeId| voters.contains(&node.0) || since.elapsed() >= ctx.timings().boot_grace;
            let others =
                self.cluster.nodes.keys().copied().filter(|node| *node != self.args.node && is_asked(node));
            others.for_each(|node| self.others.meet(ctx, node));
        }
    }

    /// Hands leadership to a node that can take it.
    pub(super) fn hand_over(&mut self) {
        let successor = self.successor().filter(|_| self.role.leader == Some(self.args.node));
        if let Some(successor) = successor {
            debug!(%successor, "leadership is handed over");
            self.replica.transfer_leader(successor.0);
        }
    }

    pub(super) fn propose(&mut self, command: Command, timings: &Timings, reply: WriteReply) {
        let entry = match self.entry(command, timings) {
            Ok(entry) => entry,
            Err(refused) => return reply.send(Err(refused)),
        };
        let bytes = match &entry.command {
            // By the number this node knows that it was asked.
            Command::Audited { .. } => entry.encode_for(self.next_request()),
            _ => entry.encode(),
        };
        match self.put(&entry, bytes, timings) {
            Ok(place) => self.writes.placed(place, reply),
            Err(error) => reply.send(Err(error)),
        }
    }

    /// Puts an entry into the log.
    fn put(
        &mut self,
        entry: &Entry,
        bytes: Vec<u8>,
        timings: &Timings,
    ) -> Result<ProposalPosition, ProposeError> {
        let removes = entry.command.removes();
        removes.map_or(Ok(()), |node| self.can_remove(node, timings))?;
        let place = self.replica.propose(bytes).map_err(not_taken)?;
        if removes.is_some() {
            self.removing = place.index;
        }
        Ok(place)
    }

    /// Has a command written by the current leader.
    pub(super) fn write(&mut self, ctx: &ActorContext<Self>, command: Command, reply: WriteReply) {
        if self.role.leader == Some(self.args.node) {
            return self.propose(command, ctx.timings(), reply);
        }
        match self.entry(command, ctx.timings()) {
            Ok(entry) => self.forward(ctx, &entry, reply),
            Err(refused) => reply.send(Err(refused)),
        }
    }

    fn entry(&self, command: Command, timings: &Timings) -> Result<Entry, ProposeError> {
        if self.halted.is_some() {
            return Err(ProposeError::Halted);
        }
        let (needs, level) = (command.level(), self.cluster.level);
        let raises = matches!(command, Command::RaiseLevel(_));
        if needs > level && self.cluster.is_bootstrapped() && !raises {
            return Err(ProposeError::Level { needs, level });
        }
        let now = self.args.published.stamps.now(&*self.args.clock, timings, &self.cluster);
        Ok(Entry { now, command })
    }

    /// Takes another node's entry into the log, with this one's time.
    pub(super) fn accept_forwarded(
        &mut self,
        entry: &Bytes,
        term: Term,
        timings: &Timings,
    ) -> Result<(), ProposeError> {
        if self.role.leader != Some(self.args.node) || self.role.term != term {
            return Err(ProposeError::NotLeader { leader: self.role.leader });
        }
        // Of a later version of Mill, or of none.
        let read = Entry::decode(entry).map_err(|_| ProposeError::Halted)?;
        let stamped = self.entry(read.command, timings)?;
        let bytes = request_of(entry).map_or_else(|| stamped.encode(), |request| stamped.encode_for(request));
        self.put(&stamped, bytes, timings).map(drop)
    }

    /// A leader has said whether it takes an entry.
    pub(super) fn sent(&mut self, request: u64, answer: Option<Result<(), ProposeError>>) {
        if let Some(Err(refused)) = answer {
            self.answers.extend(self.writes.refused(request, refused));
        }
    }

    pub(super) fn read(&mut self, reply: Reply<()>) {
        let context = self.reads.begin(self.args.node.0, reply);
        if let Err(error) = self.replica.read_index(context.clone()) {
            debug!(%error, "no read is up to date at the moment");
            self.reads.refuse(&context);
        }
    }

    pub(super) fn step(&mut self, from: NodeId, message: &Bytes) {
        self.removal_quorum.record_message(from);
        if let Err(error) = self.replica.message(message) {
            debug!(%error, "a message of another node's log is passed over");
        }
    }

    pub(super) fn step_with_snapshot(&mut self, message: &Bytes, state: Vec<u8>, reply: Reply<()>) {
        match self.replica.message_with_state(message, state) {
            Ok(()) => reply.send(()),
            Err(error) => warn!(%error, "rejected a received snapshot"),
        }
    }

    pub(super) fn away(&mut self, node: NodeId) {
        self.replica.unreachable(node.0);
    }

    /// Records that other nodes report this node as removed. Its workloads no longer belong to the cluster, and this
    /// must be visible.
    pub(super) fn removed(&self) {
        if !self.args.published.removed.send_replace(true) {
            error!("this node was removed from its cluster");
        }
    }

    pub(super) fn state_sent(&mut self, node: NodeId, arrived: bool) {
        self.others.state_sent(node);
        self.replica.snapshot_sent(node.0, arrived);
    }

    /// Does all that the replica wants done, until it wants no more; then publishes and answers.
    pub(super) fn process_ready(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        loop {
            let effects = self.replica.effects();
            if !is_idle(&effects) {
                self.carry_out(ctx, effects)?;
            } else if self.members_due {
                self.reconcile_members(ctx);
            } else {
                break;
            }
        }
        self.publish(ctx.timings());
        self.publish_standing();
        for (reply, answer) in self.answers.drain(..) {
            reply.send(answer);
        }
        self.reads.applied(self.applied).for_each(|reply| reply.send(()));
        if self.role.leader == Some(self.args.node) { Ok(()) } else { self.give_up() }
    }

    fn carry_out(&mut self, ctx: &ActorContext<Self>, effects: Effects) -> Result<(), Crash> {
        if let Some(fault) = effects.fault {
            return Err(fault.into());
        }
        if let Some((role, term)) = effects.role {
            self.role_changed(role, term);
        }
        if let Some(snapshot) = effects.install {
            self.install(&snapshot)?;
        }
        for out in effects.send {
            let (to, is_state) = (out.to, out.snapshot.is_some());
            match self.others.send(ctx, out) {
                true => {}
                false if is_state => self.replica.snapshot_sent(to, false),
                false => self.replica.unreachable(to),
            }
        }
        effects.reads.iter().for_each(|read| self.reads.ready(read));
        for committed in &effects.apply {
            self.apply(committed);
        }
        if let Some(batch) = effects.write {
            self.write_batch(ctx, batch)?;
        }
        if effects.snapshot_wanted && self.halted.is_none() {
            self.make_snapshot(ctx);
        }
        Ok(())
    }

    fn role_changed(&mut self, role: RaftRole, term: u64) {
        let (leader, leads) = match role {
            RaftRole::Leader => (Some(self.args.node), true),
            RaftRole::Follower { leader } => (leader.map(NodeId), false),
            RaftRole::Candidate => (None, false),
        };
        let still = leads && self.role.is_leading && self.role.term.0 == term;
        self.role = Leadership { term: Term(term), leader, is_leading: still };
        self.members_due = true;
        info!(term, ?role, "role changed");
    }

    fn install(&mut self, snapshot: &Snapshot) -> Result<(), Crash> {
        self.cluster = Cluster::from_snapshot(&snapshot.data)?;
        self.applied = snapshot.index;
        self.changed = true;
        self.members_due = true;
        self.others.hold(snapshot.index, self.cluster.clone());
        self.answers.extend(self.writes.passed_over());
        self.replica.applied(snapshot.index);
        Ok(())
    }

    fn apply(&mut self, committed: &Committed) {
        if self.halted.is_some() {
            return;
        }
        let result = match &committed.payload {
            Payload::Nothing => None,
            Payload::Members(members) => {
                self.others.keep_only(|id| members.contains(id));
                self.members_due = true;
                None
            }
            Payload::Command(entry) => {
                let (nodes, next_audit) = (self.cluster.nodes.clone(), self.cluster.next_audit());
                match self.cluster.apply(entry) {
                    Ok(result) => {
                        self.changed = true;
                        let is_new = self.cluster.next_audit() > next_audit;
                        if is_new && audit::is_later(committed, self.recovered_end) && self.has_sent(entry) {
                            self.cluster.audit.back().into_iter().for_each(audit::log);
                        }
                        self.members_due |= !nodes.ptr_eq(&self.cluster.nodes);
                        Some(result)
                    }
                    Err(halt) => return self.halt(halt),
                }
            }
        };
        self.answers.extend(self.writes.applied(committed, result));
        metrics::counter!("mill_raft_entries_applied_total").increment(1);
        self.applied = committed.index;
        self.replica.applied(committed.index);
        // A leader knows what is committed once something of its own term is (the Raft paper, §8).
        let knows = self.role.leader == Some(self.args.node) && self.role.term.0 == committed.term;
        if knows && !self.role.is_leading {
            self.members_due = true;
            self.args.published.previous_term_end.send_replace(self.cluster.time);
        }
        self.role.is_leading |= knows;
    }

    fn halt(&mut self, halt: Halt) {
        error!(reason = %halt, "the log is no longer applied on this node");
        self.role.is_leading = false;
        self.answers.extend(self.writes.end(&ProposeError::Halted));
        self.args.published.halted.send_replace(Some(halt.clone()));
        self.halted = Some(halt);
    }

    pub(super) fn overview(&self) -> serde_json::Value {
        let members = self.replica.members();
        json!({
            "level": self.cluster.level,
            "term": self.role.term,
            "leads": self.role.is_leading,
            "last": self.replica.last_index(),
            "committed": self.replica.commit_index(),
            "applied": self.applied,
            "waiting": self.writes.len(),
            "voters": members.voters,
            "voters_until_now": members.outgoing,
            "halted": self.halted.as_ref().map(ToString::to_string),
        })
    }
}

fn is_idle(effects: &Effects) -> bool {
    effects.write.is_none()
        && effects.install.is_none()
        && effects.apply.is_empty()
        && effects.role.is_none()
        && effects.fault.is_none()
        && effects.send.is_empty()
        && effects.reads.is_empty()
        && !effects.snapshot_wanted
}

fn not_taken(error: NotTaken) -> ProposeError {
    match error {
        NotTaken::NotLeader { leader } => ProposeError::NotLeader { leader: leader.map(NodeId) },
        NotTaken::HandingOver => ProposeError::NotLeader { leader: None },
        NotTaken::Overloaded => ProposeError::Overloaded,
        NotTaken::TooLong { length, limit } => ProposeError::TooLong { length, limit },
        // An entry always has its stamp.
        NotTaken::Empty => ProposeError::Uncertain,
    }
}
