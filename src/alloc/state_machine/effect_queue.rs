//! Holds back the effects of a step that must not happen when the alloc's record can't be written.

use mill_model::Failure;

use super::{Effect, Input};

/// The effects of one step, in the order in which they are carried out. The daemon and the simulation both take them
/// from here.
#[derive(Debug)]
pub struct EffectQueue {
    effects: std::vec::IntoIter<Effect>,
    /// Outcome of the last [`Effect::Persist`].
    persisted: Result<(), Failure>,
    failed: Option<Input>,
}

impl EffectQueue {
    pub fn new(effects: Vec<Effect>) -> Self {
        Self { effects: effects.into_iter(), persisted: Ok(()), failed: None }
    }

    /// Returns the next effect that may be carried out.
    pub fn pop(&mut self) -> Option<Effect> {
        loop {
            self.failed = Some(match (self.effects.next()?, &self.persisted) {
                // Without its record a container might be started twice.
                (Effect::Start { incarnation }, Err(failure)) => {
                    Input::StartFailed { incarnation, failure: failure.clone() }
                }
                // The next daemon wouldn't know of an end that the cluster knows of.
                (Effect::Report(status), Err(_)) if status.phase.is_terminal() => Input::NotKept,
                (effect, _) => return Some(effect),
            });
        }
    }

    /// Notes the outcome of an [`Effect::Persist`].
    pub fn persisted(&mut self, outcome: Result<(), Failure>) {
        self.persisted = outcome;
    }

    /// Checks that a task's container may run on [`Effect::Launch`].
    ///
    /// # Errors
    /// The record that says that it may have run wasn't written.
    pub fn may_launch(&self) -> Result<(), Failure> {
        self.persisted.clone()
    }

    /// Returns the input for the next step, if an effect was held back.
    pub fn finish(self) -> Option<Input> {
        self.failed
    }
}
