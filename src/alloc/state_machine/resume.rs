//! Taking an alloc from where it is: at the start of its actor, whatever was before.

use mill_model::{Failure, Incarnation, Phase};

use super::shutdown::Shutdown;
use super::{
    AllocStateMachine, Container, ContainerState, Effect, Exit, FoundContainer, LastReported, TimerKind,
};
use crate::record::StopCause;

impl AllocStateMachine {
    pub(super) fn resume(&mut self, found: &[FoundContainer]) {
        if self.resumed {
            return;
        }
        self.resumed = true;
        let current = self.current();
        let mine = found.iter().find(|found| found.incarnation == current).map(|found| &found.state);
        for other in found.iter().filter(|found| found.incarnation != current) {
            self.remove(other.incarnation);
        }
        if self.phase().is_terminal() && !self.record.marked {
            self.remove_if(mine, current);
        } else if self.record.last_phase.is_some() {
            self.remove(current);
        } else {
            self.resume_phase(mine);
        }
        // A record that was lost or is behind must not lead to a number that was used already.
        let highest = found.iter().map(|found| found.incarnation).max().unwrap_or_default();
        let is_used = match self.phase() {
            Phase::Pulling => highest >= self.current(),
            _ => highest > self.current(),
        };
        if is_used && self.record.last_phase.is_none() && self.container == Container::Absent {
            self.skip_to(highest);
        }
        if self.shutdown == Shutdown::Halting {
            self.halt();
        }
    }

    /// A later report must have a later revision than any that was heard, and no number is used again, though the
    /// record knows of neither: it was lost, or its disk was full. What runs under a number before the one that was
    /// heard has ended, by an earlier word of this node; the leader believes nothing more of it.
    pub(super) fn heard(&mut self, heard: LastReported) {
        if heard.revision > self.record.status.revision {
            self.record.status.revision = heard.revision;
        }
        self.floor = self.floor.max(heard.incarnation);
        if self.floor <= self.current() {
            return;
        }
        match self.phase() {
            _ if !self.resumed => self.record.status.incarnation = self.floor,
            Phase::Pulling => self.begin(),
            Phase::Starting => self.end(self.disbelieved()),
            _ if self.is_up() => self.end(self.disbelieved()),
            _ => {}
        }
    }

    /// The end of a run of which the leader believes nothing more.
    fn disbelieved(&self) -> StopCause {
        match self.record.assignment.is_task() && (self.record.launched || self.is_up()) {
            true => StopCause::Failed { failure: lost() },
            false => StopCause::Restart,
        }
    }

    fn resume_phase(&mut self, mine: Option<&ContainerState>) {
        let current = self.current();
        match self.phase() {
            Phase::Pending => {
                self.remove_if(mine, current);
                match self.ordered_to_stop() {
                    true => self.end(StopCause::Ordered),
                    false if self.has_run_unrecorded() => self.conclude(Some(lost()), None, self.now),
                    false if self.record.status.failures > 0 => {
                        self.set_phase(Phase::Waiting);
                        self.back_off();
                    }
                    false => self.begin(),
                }
            }
            Phase::Pulling => {
                self.remove_if(mine, current);
                match self.ordered_to_stop() {
                    true => self.end(StopCause::Ordered),
                    false => self.effects.push(Effect::Pull { incarnation: current }),
                }
            }
            Phase::Waiting | Phase::Completed => {
                // Also if it isn't found: not all that a removal does may have been done.
                self.remove(current);
                match self.ordered_to_stop() {
                    true => self.end(StopCause::Ordered),
                    false if self.phase() == Phase::Completed => {}
                    false => self.back_off(),
                }
            }
            Phase::Starting | Phase::Stopping => self.resume_between(mine),
            Phase::Running | Phase::Healthy | Phase::Unhealthy => self.resume_up(mine),
            Phase::Stopped | Phase::Failed | Phase::Lost => {}
        }
    }

    /// The daemon went away while a container was being started or stopped.
    fn resume_between(&mut self, mine: Option<&ContainerState>) {
        match mine {
            Some(ContainerState::Running) => {
                self.container = Container::Starting;
                match self.ordered_to_stop() {
                    true => self.resume_ending(),
                    false if self.phase() == Phase::Stopping => self.resume_ending(),
                    false => self.started(self.current()),
                }
            }
            Some(ContainerState::Ended { exit, at }) => self.ended(*exit, None, *at),
            Some(ContainerState::Created) | None if self.record.ending.is_some() || self.record.launched => {
                self.ended(self.gone(), None, self.now);
            }
            // The container never ran, as far as is known. Its creation may still complete, so its name is cleared
            // and the next incarnation begins. This doesn't count as a failure.
            Some(ContainerState::Created) | None => {
                self.remove(self.current());
                self.begin();
            }
        }
    }

    fn resume_ending(&mut self) {
        self.container = Container::Running;
        self.effects.push(Effect::Watch { incarnation: self.current() });
        // Time that passed while the daemon was down counts only if the signal was sent: `since` is the time of the
        // signal.
        let since = self.record.status.since;
        let signalled = self.record.signalled;
        self.set_phase(Phase::Stopping);
        self.ask_to_stop();
        if signalled {
            self.set_timer(TimerKind::Grace, self.left_of(self.time_to_stop(), since));
        }
    }

    fn resume_up(&mut self, mine: Option<&ContainerState>) {
        match mine {
            Some(ContainerState::Running) if self.record.ending.is_some() => self.resume_ending(),
            Some(ContainerState::Running) => {
                self.container = Container::Running;
                // Records of earlier versions don't know it.
                self.record.boot.clone_from(&self.boot);
                self.effects.push(Effect::Watch { incarnation: self.current() });
                self.watch_health();
            }
            Some(ContainerState::Ended { exit, at }) => self.ended(*exit, None, *at),
            Some(ContainerState::Created) | None => self.ended(self.gone(), None, self.now),
        }
    }

    /// Exit of a container that left nothing: its node went down, or something removed it.
    fn gone(&self) -> Exit {
        match self.record.is_of_earlier_boot(&self.boot) {
            true => Exit::NodeDown,
            false => Exit::Vanished,
        }
    }

    fn ordered_to_stop(&self) -> bool {
        self.record.ending == Some(StopCause::Ordered)
    }

    /// Returns true for a task whose record was lost. It has run, perhaps to its end, and a task never runs twice.
    fn has_run_unrecorded(&self) -> bool {
        self.record.assignment.is_task() && (self.unread || self.current() > Incarnation::default())
    }

    fn remove_if(&mut self, found: Option<&ContainerState>, incarnation: Incarnation) {
        if found.is_some() {
            self.remove(incarnation);
        }
    }

    /// Renumbers an incarnation that has no container yet.
    fn skip_to(&mut self, highest: Incarnation) {
        let waits = matches!(self.phase(), Phase::Waiting | Phase::Completed);
        self.record.status.incarnation = if waits { highest } else { highest.next() };
        for effect in &mut self.effects {
            if let Effect::Pull { incarnation } = effect {
                *incarnation = self.record.status.incarnation;
            }
        }
    }
}

/// Returns the failure of a task that isn't started or continued because its record is lost.
fn lost() -> Failure {
    Failure::Runtime { detail: "the node has lost its record of it, and a task never runs twice".to_owned() }
}
