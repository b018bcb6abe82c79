//! Tells the cluster's own backups from those of another copy of its state: a clone, or its own lost future after a revert.
//!
//! Each leader begins an *epoch*, and each backup records the [`StatePosition`] of the state that wrote it. A position that this
//! state never had belongs to another copy.
//!
//! # Why
//! Two copies have the same keys and the same series, and may not reach each other. The one that started later gives way.

use imbl::Vector;
use mill_model::backup::StatePosition;
use mill_model::{Term, Timestamp};

use crate::{Cluster, CommandOutput};

/// Elections that are remembered. Backups from before them count as the cluster's own.
const EPOCHS_KEPT: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Epoch {
    pub term: Term,
    /// It identifies the epoch.
    pub began_at: Timestamp,
    /// The state's time before the election.
    pub previous_end: Timestamp,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Epochs {
    /// The oldest first.
    pub(crate) recent: Vector<Epoch>,
    /// Backups up to this time don't stop this cluster's, whichever copy wrote them.
    pub(crate) accepted_until: Timestamp,
}

/// The copy of the state that has written a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    Own,
    /// It started while this one ran.
    Clone,
    /// It ran on after the moment to which this one was restored, or from which this one was cloned.
    Original,
}

impl Cluster {
    pub fn epoch(&self) -> Option<&Epoch> {
        self.epochs.recent.last()
    }

    pub fn position(&self) -> Option<StatePosition> {
        self.epoch().map(|epoch| StatePosition { epoch: epoch.began_at, time: self.time })
    }

    pub fn writer_of(&self, position: StatePosition) -> Writer {
        let recent = &self.epochs.recent;
        let Some(index) = recent.iter().rposition(|epoch| epoch.began_at <= position.epoch) else {
            return self.original_unless_accepted(position);
        };
        let is_known = recent.get(index).is_some_and(|epoch| epoch.began_at == position.epoch);
        match recent.get(index + 1).map(|next| next.previous_end) {
            None if is_known => Writer::Own,
            None => Writer::Clone,
            Some(end) if is_known && position.time <= end => Writer::Own,
            Some(end) if !is_known && position.epoch < end => Writer::Clone,
            Some(_) => self.original_unless_accepted(position),
        }
    }

    /// Returns true if this state had the position in an epoch that it still remembers.
    pub fn has_passed(&self, position: StatePosition) -> bool {
        let mut epochs = self.epochs.recent.iter();
        epochs.any(|epoch| epoch.began_at == position.epoch)
            && epochs.next().is_none_or(|next| position.time <= next.previous_end)
    }

    pub(crate) fn begin_epoch(&mut self, term: Term, previous_end: Timestamp) -> CommandOutput {
        let after_last = self.epoch().map(|last| Timestamp(last.began_at.0.saturating_add(1)));
        let began_at = self.time.max(after_last.unwrap_or_default());
        let epochs = &mut self.epochs;
        epochs.recent.push_back(Epoch { term, began_at, previous_end });
        if epochs.recent.len() > EPOCHS_KEPT {
            epochs.recent.pop_front();
            let forgotten_until = epochs.recent.front().map(|oldest| oldest.previous_end);
            epochs.accepted_until = epochs.accepted_until.max(forgotten_until.unwrap_or_default());
        }
        CommandOutput::Plain
    }

    fn original_unless_accepted(&self, position: StatePosition) -> Writer {
        if position.time <= self.epochs.accepted_until { Writer::Own } else { Writer::Original }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Elects a leader, and returns the position at `until`.
    fn run(cluster: &mut Cluster, from: u64, until: u64) -> StatePosition {
        let previous_end = std::mem::replace(&mut cluster.time, Timestamp(from));
        cluster.begin_epoch(Term(from), previous_end);
        cluster.time = Timestamp(until);
        cluster.position().unwrap()
    }

    #[test]
    fn copy_that_started_later_gives_way() {
        let mut original = Cluster::default();
        let shared = run(&mut original, 10, 20);
        let mut clone = original.clone();
        original.time = Timestamp(30);
        let continued = original.position().unwrap();
        let rebooted = run(&mut original, 40, 60);
        let cloned = run(&mut clone, 50, 55);

        let all = [shared, continued, rebooted, cloned];
        assert_eq!(
            all.map(|it| clone.writer_of(it)),
            [Writer::Own, Writer::Original, Writer::Original, Writer::Own]
        );
        run(&mut original, 70, 80);
        assert_eq!(
            all.map(|it| original.writer_of(it)),
            [Writer::Own, Writer::Own, Writer::Own, Writer::Clone]
        );

        clone.epochs.accepted_until = Timestamp(60);
        assert_eq!(all.map(|it| clone.writer_of(it)), [Writer::Own; 4]);
    }

    #[test]
    fn backups_of_forgotten_epochs_are_own() {
        let mut cluster = Cluster::default();
        let positions: Vec<_> =
            (1..300).map(|number| run(&mut cluster, number * 10, number * 10 + 5)).collect();
        assert!(positions.into_iter().all(|it| cluster.writer_of(it) == Writer::Own));
        assert_eq!(cluster.epochs.recent.len(), EPOCHS_KEPT);
    }
}
