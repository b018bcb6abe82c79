//! Implements the Raft state machine around raft-rs.

use super::{
    Batch, Bytes, Change, ChangeRefused, Config, Effects, EntryView, FIRST_INDEX, Fault, InitialState,
    Membership, MessageError, OpenError, PendingBatch, ProposalPosition, ProposeError, RaftNode, ReadError,
    Ready, RecoveredLog, Replica, Role, Snapshot, TAKEOVER_GAP, Writer, consensus, wal,
};

impl Replica {
    /// The first node of a new cluster, in an empty directory: it votes alone. `log` is any number that no other
    /// log has, `state` the state before any command.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub fn bootstrap(config: &Config, log: u64, state: Vec<u8>) -> Result<Self, OpenError> {
        let members = Membership::sole(config.consensus.id);
        let mark = consensus::SnapshotMetadata { index: FIRST_INDEX, term: 1, members };
        let hard_state = consensus::HardState { term: 1, vote: 0, commit: FIRST_INDEX };
        let first = wal::Snapshot { mark: to_wal_mark(&mark), data: state };
        let writer = Writer::create(log, config.log, Some(&first), to_wal_state(hard_state));
        let restored = InitialState { hard_state, mark: Some(mark), entries: vec![] };
        Self::start(config, writer, restored, Some(first.data))
    }

    /// Creates a node in an empty directory that a cluster will admit. It knows no other node and waits.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub fn join(config: &Config, log: u64) -> Result<Self, OpenError> {
        let writer = Writer::create(log, config.log, None, wal::HardState::default());
        Self::start(config, writer, InitialState::default(), None)
    }

    /// Goes on from a recovered log. The first effects hand out its snapshot; the entries after it follow as they
    /// are found to be committed.
    ///
    /// # Errors
    /// The log contradicts itself or the settings.
    pub fn open(config: &Config, recovered: RecoveredLog) -> Result<Self, OpenError> {
        let RecoveredLog { state, snapshot, entries, writer, .. } = recovered;
        let mark = snapshot.as_ref().map(|snapshot| {
            let members = Membership::from_bytes(&snapshot.mark.members);
            let members = members.ok_or(OpenError::Members { index: snapshot.mark.index })?;
            Ok(consensus::SnapshotMetadata { index: snapshot.mark.index, term: snapshot.mark.term, members })
        });
        let entries = entries.into_iter().map(|entry| {
            let wal::Entry { index, term, kind, data } = entry;
            let known = consensus::Kind::from_number(kind).ok_or(OpenError::Kind { index, kind })?;
            Ok(consensus::Entry { index, term, kind: known, data: data.into() })
        });
        let wal::HardState { term, vote, commit } = state;
        // A crash may have left the snapshot of a later term without that term: nothing was said in it.
        let later = mark.as_ref().and_then(|mark| mark.as_ref().ok()).filter(|mark| mark.term > term);
        let (term, vote) = later.map_or((term, vote), |mark| (mark.term, 0));
        let restored = InitialState {
            hard_state: consensus::HardState { term, vote, commit },
            mark: mark.transpose()?,
            entries: entries.collect::<Result<_, OpenError>>()?,
        };
        Self::start(config, writer, restored, snapshot.map(|snapshot| snapshot.data))
    }

    /// Makes this node the only one that votes, in a cluster whose majority is lost. `state` is all that the recovered log
    /// holds, committed or not, and takes its place. The new log begins far after the end of any other: nodes that come
    /// back find nothing of their own in it, and are given the state.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub fn take_over(config: &Config, recovered: RecoveredLog, state: Vec<u8>) -> Result<Self, OpenError> {
        let RecoveredLog { state: before, mut writer, .. } = recovered;
        let index = writer.last_index().saturating_add(TAKEOVER_GAP);
        let term = before.term.saturating_add(TAKEOVER_GAP);
        let members = Membership::sole(config.consensus.id);
        let mark = consensus::SnapshotMetadata { index, term, members };
        let hard_state = consensus::HardState { term, vote: 0, commit: index };
        let snapshot = wal::Snapshot { mark: to_wal_mark(&mark), data: state };
        writer.install(&snapshot);
        writer.save(to_wal_state(hard_state));
        let restored = InitialState { hard_state, mark: Some(mark), entries: vec![] };
        Self::start(config, writer, restored, Some(snapshot.data))
    }

    fn start(
        config: &Config,
        writer: Writer,
        restored: InitialState,
        data: Option<Vec<u8>>,
    ) -> Result<Self, OpenError> {
        let index = restored.mark.as_ref().map_or(0, |mark| mark.index);
        let machine =
            RaftNode::new(&config.consensus, restored).map_err(|source| OpenError::Unusable { source })?;
        let said = (machine.role(), machine.term());
        let mut replica = Self {
            machine,
            writer,
            id: config.consensus.id,
            gathered: PendingBatch::default(),
            out: None,
            incoming: None,
            effects: Effects::default(),
            said,
            asked: false,
            last_snapshot_bytes: data.as_ref().map_or(0, |data| data.len() as u64),
            snapshot_after_bytes: config.snapshot_after_bytes,
        };
        replica.effects.install = data.map(|data| Snapshot { index, data });
        // First of all the log's repairs: before they are done nothing counts as durable.
        replica.process_ready();
        replica.lead_if_alone();
        Ok(replica)
    }

    /// Time goes on by a tick.
    pub fn tick(&mut self) {
        self.machine.tick();
        self.process_ready();
    }

    /// Extends the election timeout and the interval of batches for learners.
    pub fn set_congestion_factor(&mut self, factor: u32) {
        self.machine.set_congestion_factor(factor);
    }

    /// Returns the number of ticks that may be taken together, after the time of all of them.
    pub fn ticks_at_once(&self) -> usize {
        self.machine.ticks_at_once()
    }

    /// Takes a message from another node in.
    ///
    /// # Errors
    /// It was refused; that changes nothing.
    pub fn message(&mut self, message: &[u8]) -> Result<(), MessageError> {
        if let Some(index) = consensus::snapshot_index(message) {
            return Err(MessageError::WithoutState { index });
        }
        self.step(message)
    }

    /// Takes a message in that announces a snapshot, with the state that its sender added.
    ///
    /// # Errors
    /// It was refused; that changes nothing.
    pub fn message_with_state(&mut self, message: &[u8], state: Vec<u8>) -> Result<(), MessageError> {
        self.incoming = consensus::snapshot_index(message).map(|index| (index, state));
        let result = self.step(message);
        self.incoming = None;
        result
    }

    fn step(&mut self, message: &[u8]) -> Result<(), MessageError> {
        self.machine.step(message).map_err(|source| MessageError::Refused { source })?;
        self.process_ready();
        Ok(())
    }

    /// Offers a command to the log. It is confirmed when it comes back in [`Effects::apply`] with this index and
    /// term; another term at this index means that it is lost.
    ///
    /// # Errors
    /// It was not taken; nothing will come of it.
    pub fn propose(&mut self, command: impl Into<Bytes>) -> Result<ProposalPosition, ProposeError> {
        let proposed = self.machine.propose(command.into())?;
        self.process_ready();
        Ok(proposed)
    }

    /// Asks up to where the state must be applied for a read to be up to date; the answer comes in
    /// [`Effects::reads`] with the same context, which must be unique. On a follower it may get lost.
    ///
    /// # Errors
    /// There will be no answer.
    pub fn read_index(&mut self, context: Vec<u8>) -> Result<(), ReadError> {
        self.machine.read_index(context)?;
        self.process_ready();
        Ok(())
    }

    /// Changes the members.
    ///
    /// # Errors
    /// The rules don't allow it.
    pub fn change(&mut self, change: &Change) -> Result<(), ChangeRefused> {
        self.machine.change(change)?;
        self.process_ready();
        Ok(())
    }

    /// Hands leadership over, if this node has it.
    pub fn transfer_leader(&mut self, to: u64) {
        self.machine.transfer_leader(to);
        self.process_ready();
    }

    /// A message to that node could not be delivered.
    pub fn unreachable(&mut self, id: u64) {
        self.machine.unreachable(id);
        self.process_ready();
    }

    /// The state of an announced snapshot went to that node, or didn't.
    pub fn snapshot_sent(&mut self, id: u64, arrived: bool) {
        self.machine.snapshot_sent(id, arrived);
        self.process_ready();
    }

    /// The batch of this number is done, without an error.
    pub fn persisted(&mut self, number: u64) {
        let Some((_, done)) = self.out.take_if(|(out, _)| *out == number) else { return };
        self.writer.done(number);
        self.complete(done);
        self.process_ready();
    }

    /// The state contains everything up to this index.
    pub fn applied(&mut self, index: u64) {
        self.machine.applied(index);
        self.process_ready();
    }

    /// Stores a snapshot of the state at `index`, which must be applied. One that is no newer than the last, or
    /// of an index that the log has no longer, is ignored.
    pub fn snapshot_made(&mut self, index: u64, data: Vec<u8>) {
        self.asked = false;
        let newer = self.writer.mark().is_none_or(|mark| mark.index < index);
        if newer && let Some(mark) = self.machine.mark_at(index) {
            self.last_snapshot_bytes = data.len() as u64;
            self.writer.snapshot(&wal::Snapshot { mark: to_wal_mark(&mark), data });
            self.gathered.compact = Some(mark);
        }
        self.process_ready();
    }

    /// Returns the effects to carry out now; empty if there are none.
    pub fn effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// This node's role.
    pub fn role(&self) -> Role {
        self.machine.role()
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.machine.term()
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<u64> {
        self.machine.leader()
    }

    pub fn revert(&self) -> Option<consensus::Revert> {
        self.machine.revert()
    }

    /// The members in force. A node that isn't among them any more stops.
    pub fn members(&self) -> Membership {
        self.machine.members()
    }

    /// Returns true if a removed node may be switched off. Only the leader can tell.
    pub fn may_go(&self, id: u64) -> bool {
        self.machine.may_go(id)
    }

    /// Highest index known to be committed.
    pub fn commit_index(&self) -> u64 {
        self.machine.commit_index()
    }

    /// Last index of the log, durable or not.
    pub fn last_index(&self) -> u64 {
        self.machine.last_index()
    }

    /// Returns term and index of the log's last entry. A log that ends later has all that was confirmed.
    pub fn log_end(&self) -> (u64, u64) {
        self.machine.log_end()
    }

    /// Returns the last log index that each other member is known to have. Only valid on the leader.
    pub fn matched(&self) -> Vec<(u64, u64)> {
        self.machine.matched()
    }

    /// Starts an election if this node is the only member: no other node could object.
    fn lead_if_alone(&mut self) {
        if self.machine.members() == Membership::sole(self.id) {
            self.machine.campaign();
            self.process_ready();
        }
    }

    /// Does what the machine has work for, until it has none.
    fn process_ready(&mut self) {
        loop {
            while let Some(work) = self.machine.ready() {
                if !self.take(work) {
                    return;
                }
            }
            if self.out.is_some() {
                break;
            }
            if let Some(batch) = self.writer.batch() {
                self.hand_out(batch);
                break;
            }
            // Nothing to write, and all before it is durable.
            if self.gathered.work.is_none() {
                break;
            }
            let done = std::mem::take(&mut self.gathered);
            self.complete(done);
        }
        let role = (self.machine.role(), self.machine.term());
        if role != self.said {
            self.said = role;
            self.effects.role = Some(role);
        }
        let enough =
            self.writer.bytes_since_mark() >= self.snapshot_after_bytes.max(self.last_snapshot_bytes);
        let newer = self.machine.applied_index() > self.writer.mark().map_or(0, |mark| mark.index);
        if (self.machine.snapshot_wanted() || enough) && newer && !self.asked {
            self.asked = true;
            self.effects.snapshot_wanted = true;
        }
    }

    fn hand_out(&mut self, batch: Batch) {
        self.out = Some((batch.number, std::mem::take(&mut self.gathered)));
        self.effects.write = Some(batch);
    }

    /// Takes work from the machine; false when that can't be done.
    fn take(&mut self, work: Ready) -> bool {
        self.effects.send.extend(work.messages);
        if let Some(mark) = work.install {
            // The state came with the message that caused this.
            let data = self.incoming.take_if(|(index, _)| *index == mark.index).map(|(_, data)| data);
            // Never an empty one in its place.
            let Some(data) = data else {
                self.effects.fault = Some(Fault::NoState { index: mark.index });
                return false;
            };
            let snapshot = wal::Snapshot { mark: to_wal_mark(&mark), data };
            self.writer.install(&snapshot);
            self.last_snapshot_bytes = snapshot.data.len() as u64;
            self.gathered.install = Some(Snapshot { index: mark.index, data: snapshot.data });
            self.gathered.compact = None;
        }
        let views: Vec<EntryView<'_>> = work
            .entries
            .iter()
            .map(|entry| EntryView {
                index: entry.index,
                term: entry.term,
                kind: entry.kind.number(),
                data: &entry.data,
            })
            .collect();
        if let Err(long) = self.writer.append(&views) {
            self.effects.fault = Some(long.into());
            return false;
        }
        if let Some(state) = work.hard_state {
            self.writer.save(to_wal_state(state));
        }
        self.gathered.work = Some(work.number);
        self.gathered.messages.extend(work.messages_after_persist);
        self.effects.apply.extend(work.committed);
        self.effects.reads.extend(work.reads);
        true
    }

    /// Carries out the actions that waited for a batch to be written.
    fn complete(&mut self, done: PendingBatch) {
        if let Some(work) = done.work {
            self.machine.persisted(work);
        }
        self.effects.send.extend(done.messages);
        if let Some(snapshot) = done.install {
            // What was to be applied before is in the snapshot.
            self.effects.apply.retain(|entry| entry.index > snapshot.index);
            self.effects.install = Some(snapshot);
        }
        if let Some(mark) = done.compact {
            self.machine.compact(mark);
        }
    }
}

fn to_wal_mark(mark: &consensus::SnapshotMetadata) -> wal::LastIncluded {
    wal::LastIncluded { index: mark.index, term: mark.term, members: mark.members.to_bytes() }
}

fn to_wal_state(state: consensus::HardState) -> wal::HardState {
    wal::HardState { term: state.term, vote: state.vote, commit: state.commit }
}
