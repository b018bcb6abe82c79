//! Tracks writes until their outcome is known.
//!
//! # Why
//!
//! - **No node is asked for the outcome of a write.** Every node applies every entry, so the requester sees its own
//!   entry arrive. It recognizes the entry by its place in the log if this node has put it there, and by a number in
//!   it if it was sent to the leader.
//! - **Lost writes are known to be lost.** A leader accepts an entry only in its own term. Once any entry of a later
//!   term is applied, no entry of an earlier one can follow. A write that hasn't arrived by then never will: it can
//!   be written again, and isn't done twice.

use std::collections::BTreeMap;

use mill_consensus::{Committed, Payload, ProposalPosition};
use mill_fsm::{CommandOutput, Rejected, request_of};
use tokio::time::Instant;

use super::ProposeError;
use crate::kit::{Reply, TaskHandle};

/// Channel for the answer to a write.
pub(super) type WriteReply = Reply<Result<CommandOutput, ProposeError>>;

/// An answer that is ready.
pub(super) type CompletedWrite = (WriteReply, Result<CommandOutput, ProposeError>);

#[derive(Default)]
pub(super) struct PendingWrites {
    /// Put into the log by this node: by index, each with the term and the time.
    placed: BTreeMap<u64, (u64, Instant, WriteReply)>,
    /// Sent to the leader: by the number in the entry, each with the leader's term.
    sent: BTreeMap<u64, ForwardedWrite>,
    /// Term of the last applied entry.
    term: u64,
}

struct ForwardedWrite {
    term: u64,
    answer: WriteReply,
    _sending: TaskHandle,
}

impl PendingWrites {
    pub(super) fn placed(&mut self, place: ProposalPosition, answer: WriteReply) {
        self.placed.insert(place.index, (place.term, Instant::now(), answer));
    }

    pub(super) fn sent(&mut self, request: u64, term: u64, answer: WriteReply, sending: TaskHandle) {
        self.sent.insert(request, ForwardedWrite { term, answer, _sending: sending });
    }

    /// The leader won't have it.
    pub(super) fn refused(&mut self, request: u64, why: ProposeError) -> Option<CompletedWrite> {
        self.sent.remove(&request).map(|sent| (sent.answer, Err(why)))
    }

    /// An entry is applied: who waited for it, and who needn't wait any longer. `result` is a command's.
    pub(super) fn applied(
        &mut self,
        committed: &Committed,
        result: Option<Result<CommandOutput, Rejected>>,
    ) -> Vec<CompletedWrite> {
        let mut answered = vec![];
        if let Some(result) = result.map(|result| result.map_err(ProposeError::Rejected)) {
            let at = committed.index..=committed.index;
            let mine = self.placed.extract_if(at, |_, (term, ..)| *term == committed.term).next();
            if let Some((_, (_, begun, _))) = &mine {
                metrics::histogram!("mill_raft_commit_duration_seconds").record(begun.elapsed());
            }
            let theirs = match &committed.payload {
                Payload::Command(entry) if !self.sent.is_empty() => {
                    request_of(entry).and_then(|request| self.sent.remove(&request))
                }
                _ => None,
            };
            let waiting =
                mine.map(|(_, (.., answer))| answer).into_iter().chain(theirs.map(|sent| sent.answer));
            answered.extend(waiting.map(|answer| (answer, result.clone())));
        }
        if committed.term > self.term {
            self.term = committed.term;
            let placed = self.placed.extract_if(.., |_, (term, ..)| *term < committed.term);
            answered.extend(placed.map(|(_, (.., answer))| (answer, Err(ProposeError::Lost))));
            let sent = self.sent.extract_if(.., |_, sent| sent.term < committed.term);
            answered.extend(sent.map(|(_, sent)| (sent.answer, Err(ProposeError::Lost))));
        }
        answered
    }

    /// A whole state took the place of this node's: what waits may or may not be in it.
    pub(super) fn passed_over(&mut self) -> Vec<CompletedWrite> {
        self.end(&ProposeError::Uncertain)
    }

    /// Nothing is applied any more.
    pub(super) fn end(&mut self, why: &ProposeError) -> Vec<CompletedWrite> {
        let placed = std::mem::take(&mut self.placed).into_values().map(|(.., answer)| answer);
        let sent = std::mem::take(&mut self.sent).into_values().map(|sent| sent.answer);
        placed.chain(sent).map(|answer| (answer, Err(why.clone()))).collect()
    }

    /// Removes the writes for which no client waits any longer.
    pub(super) fn forget_abandoned(&mut self) {
        self.placed.retain(|_, (.., answer)| !answer.is_abandoned());
        self.sent.retain(|_, sent| !sent.answer.is_abandoned());
    }

    pub(super) fn len(&self) -> usize {
        self.placed.len() + self.sent.len()
    }
}

#[cfg(test)]
mod tests {
    use mill_fsm::{Command, Entry};
    use mill_model::Timestamp;
    use tokio::sync::oneshot::Receiver;

    use super::*;

    fn entry(index: u64, term: u64, request: Option<u64>) -> Committed {
        let entry = Entry { now: Timestamp(1), command: Command::AuditOnly };
        let bytes = request.map_or_else(|| entry.encode(), |request| entry.encode_for(request));
        Committed { index, term, payload: Payload::Command(bytes.into()) }
    }

    fn wait(
        writes: &mut PendingWrites,
        index: u64,
        term: u64,
    ) -> Receiver<Result<CommandOutput, ProposeError>> {
        let (reply, answer) = Reply::channel();
        writes.placed(ProposalPosition { index, term }, reply);
        answer
    }

    fn tell(answered: Vec<CompletedWrite>) {
        answered.into_iter().for_each(|(reply, answer)| reply.send(answer));
    }

    #[test]
    fn a_write_is_answered_at_its_place_and_lost_when_a_later_term_has_come() {
        let mut writes = PendingWrites::default();
        let [mut one, mut two, mut three] = [5, 6, 7].map(|index| wait(&mut writes, index, 2));
        tell(writes.applied(&entry(5, 2, None), Some(Ok(CommandOutput::Plain))));
        assert_eq!(one.try_recv(), Ok(Ok(CommandOutput::Plain)));
        assert!(two.try_recv().is_err(), "it waits");
        tell(writes.applied(&Committed { index: 6, term: 3, payload: Payload::Nothing }, None));
        assert_eq!(
            (two.try_recv(), three.try_recv()),
            (Ok(Err(ProposeError::Lost)), Ok(Err(ProposeError::Lost)))
        );
        let mut four = wait(&mut writes, 7, 3);
        tell(writes.applied(&entry(7, 4, None), Some(Ok(CommandOutput::Plain))));
        assert_eq!(four.try_recv(), Ok(Err(ProposeError::Lost)), "another one's result isn't its");
    }

    #[test]
    fn who_gave_up_is_forgotten() {
        let mut writes = PendingWrites::default();
        let (one, _two) = (wait(&mut writes, 1, 1), wait(&mut writes, 2, 1));
        drop(one);
        writes.forget_abandoned();
        assert_eq!(writes.len(), 1);
    }
}
