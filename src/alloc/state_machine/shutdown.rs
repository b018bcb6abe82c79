//! Stops the container because its machine shuts down. The alloc stays, and continues after the boot.

use mill_model::{Failure, Phase};

use super::ending::OF_THE_LIVING;
use super::{AllocStateMachine, Container};
use crate::record::StopCause;

/// The record has the same cause after a power loss, so the next daemon needs no other rule.
pub(super) const NODE_DOWN: StopCause = StopCause::Failed { failure: Failure::NodeDown };

/// Progress of a shutdown. It isn't recorded: the next daemon starts containers again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    NotBegun,
    /// The container is reported as stopping, but hasn't been asked to stop.
    Withdrawn,
    /// The container is asked to stop, and no further one starts.
    Halting,
}

impl AllocStateMachine {
    /// Returns true after [`super::Input::Halt`], once the alloc has no container.
    pub fn is_halted(&self) -> bool {
        self.shutdown == Shutdown::Halting
            && self.resumed
            && matches!(self.container, Container::Absent | Container::Pulled)
            && self.leftovers.is_empty()
    }

    pub(super) fn withdraw(&mut self) {
        if self.is_up() && !self.record.assignment.is_task() {
            self.shutdown = Shutdown::Withdrawn;
            self.record.ending = Some(NODE_DOWN);
            self.cancel(&OF_THE_LIVING);
            self.set_phase(Phase::Stopping);
        }
    }

    pub(super) fn halt(&mut self) {
        let was_withdrawn = std::mem::replace(&mut self.shutdown, Shutdown::Halting) == Shutdown::Withdrawn;
        if was_withdrawn && self.container == Container::Running {
            self.ask_to_stop();
        } else if self.resumed && (self.is_up() || self.phase() == Phase::Starting) {
            self.end(NODE_DOWN);
        }
    }
}
