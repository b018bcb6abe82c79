//! Makes a leader wait for the answers to its proposals before it decides again.

/// Keeps a leader from deciding again before its proposals are answered: nothing is decided twice.
#[derive(Debug, Default)]
pub struct DecisionTurn {
    is_proposing: bool,
    changed_meanwhile: bool,
}

impl DecisionTurn {
    /// Returns true if it is time to decide. Otherwise [`DecisionTurn::answered`] asks for it.
    pub const fn begins(&mut self) -> bool {
        self.changed_meanwhile = self.is_proposing;
        !self.is_proposing
    }

    /// Commands of the decision are on their way to the log.
    pub const fn proposed(&mut self) {
        self.is_proposing = true;
    }

    /// All of them are answered, and some may have been `applied`. Returns true if it is time to decide again. What was
    /// refused waits for the next change or round, since it would be refused again.
    pub const fn answered(&mut self, applied: bool) -> bool {
        self.is_proposing = false;
        std::mem::replace(&mut self.changed_meanwhile, false) || applied
    }

    pub const fn is_proposing(&self) -> bool {
        self.is_proposing
    }
}
