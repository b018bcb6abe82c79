//! Receives the volumes of a move: pass after pass while their containers run, and a last pass after these have ended.

use std::collections::VecDeque;
use std::time::Duration;

use mill_fsm::transfer::{Transfer, TransferState, TransferStep};
use mill_model::{NodeId, Timestamp, VolumeId};

use super::Copies;
use crate::context::Context;
use crate::operation::TransferOperation;
use crate::passes::LivePasses;
use crate::runner::Next;

/// One attempt of a move.
pub(super) struct Move {
    from: NodeId,
    step: Step,
}

enum Step {
    /// The containers needn't stay stopped while the copy of an earlier attempt is read.
    Resume,
    Connect(VecDeque<VolumeId>),
    Copy(LivePasses),
    /// Keeps the copy current until the leader has stopped the containers. Holds the uptime of the next pass.
    Follow(Duration),
    /// Holds the beginning of the pause that the pass belongs to.
    LastPass(Timestamp),
    Complete(Timestamp),
}

impl Move {
    pub(super) fn new(from: NodeId, transfer: &Transfer) -> Self {
        let is_copying = transfer.state == TransferState::Copying;
        Self {
            from,
            step: if is_copying { Step::Connect(transfer.volume_ids().collect()) } else { Step::Resume },
        }
    }

    pub(super) fn next(&mut self, context: &Context<'_>, transfer: &Transfer, copies: &Copies) -> Next {
        let pass = |is_last| copies.run(TransferOperation::Pass { is_last });
        match &mut self.step {
            Step::Resume => copies.advance(TransferStep::Resume),
            Step::Connect(_) if has_old_copy(context, transfer) => {
                Next::Wait("waiting for an old copy to be removed")
            }
            Step::Connect(remaining) => match remaining.pop_front() {
                Some(volume) => {
                    let copy = copies.of(context, transfer, &volume);
                    copies.run(TransferOperation::Connect { volume, from: self.from, copy })
                }
                None => self.enter(Step::Copy(LivePasses::default()), context, transfer, copies),
            },
            Step::Copy(passes) => {
                if passes.begin_another(context) {
                    return pass(false);
                }
                self.step = Step::Follow(Duration::MAX);
                copies.advance(TransferStep::Copied(copies.bytes))
            }
            Step::Follow(due) => match transfer.state {
                TransferState::Copying => {
                    self.enter(Step::Copy(LivePasses::default()), context, transfer, copies)
                }
                TransferState::Copied if context.uptime < *due => Next::WaitUntil("ready to switch", *due),
                TransferState::Copied => pass(false),
                TransferState::Paused { at } if context.cluster.transfer_users(transfer).next().is_none() => {
                    self.step = Step::LastPass(at);
                    pass(true)
                }
                _ => Next::Wait("waiting for its containers to stop"),
            },
            Step::LastPass(_) => pass(true),
            Step::Complete(at) => {
                copies.advance(TransferStep::Complete { paused_at: Some(*at), bytes: copies.bytes })
            }
        }
    }

    pub(super) fn finish(&mut self, context: &Context<'_>, transfer: &Transfer) {
        match self.step {
            Step::Resume => self.step = Step::Connect(transfer.volume_ids().collect()),
            Step::Follow(_) => self.step = Step::Follow(context.uptime + context.timings.transfer_rest),
            Step::LastPass(at) => self.step = Step::Complete(at),
            Step::Connect(_) | Step::Copy(_) | Step::Complete(_) => {}
        }
    }

    fn enter(&mut self, step: Step, context: &Context<'_>, transfer: &Transfer, copies: &Copies) -> Next {
        self.step = step;
        self.next(context, transfer, copies)
    }
}

/// Data that this node had before an earlier move would be taken for foreign data.
fn has_old_copy(context: &Context<'_>, transfer: &Transfer) -> bool {
    context.cluster.leftovers.iter().any(|it| it.node == transfer.to && transfer.has(&it.volume))
}
