//! Settings are changed, and replicas are moved to nodes that suit them better.

use mill_model::{AllocId, SettingsChange};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::level::REBALANCE;
use crate::rebalance::{MovingReplica, Rebalance, RebalanceEnd};

impl Cluster {
    pub(super) fn change_settings(&mut self, change: &SettingsChange) -> ApplyResult {
        if let Some(range) = change.container_network {
            self.set_container_network(range)?;
        }
        self.settings = self.settings.changed(change);
        if !self.settings.rebalance && self.rebalance.as_ref().is_some_and(|known| !known.is_requested) {
            self.finish_rebalance(RebalanceEnd::Stopped);
        }
        Ok(CommandOutput::Plain)
    }

    /// Begins a rebalance that a user asked for, or hurries the one that waits.
    pub(super) fn begin_rebalance(&mut self, after_return: bool) -> ApplyResult {
        if after_return {
            self.rebalance_after_return();
            return Ok(CommandOutput::Plain);
        }
        self.balances_voters |= self.level >= crate::level::ZONES && !self.zones().is_empty();
        match self.rebalance.as_mut().filter(|known| known.is_active()) {
            Some(known) => known.is_requested = true,
            None => self.rebalance = Some(self.new_rebalance(true)),
        }
        Ok(CommandOutput::Plain)
    }

    /// Has replicas moved to a node that has joined or returned, unless the cluster's settings say otherwise.
    pub(super) fn rebalance_after_return(&mut self) {
        let is_active = self.rebalance.as_ref().is_some_and(Rebalance::is_active);
        if self.level >= REBALANCE && self.settings.rebalance && !is_active {
            self.rebalance = Some(self.new_rebalance(false));
        }
    }

    const fn new_rebalance(&self, is_requested: bool) -> Rebalance {
        Rebalance { since: self.time, is_requested, moved: 0, moving: None, end: None }
    }

    /// The replica before this one has left its node.
    pub(super) fn move_replica(&mut self, alloc: AllocId) -> ApplyResult {
        let moving = MovingReplica { alloc, since: self.time };
        if let Some(known) = self.rebalance.as_mut().filter(|known| known.is_active()) {
            known.moved = known.moved.saturating_add(u32::from(known.moving.is_some()));
            known.moving = Some(moving);
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn end_rebalance(&mut self, end: RebalanceEnd) -> ApplyResult {
        self.finish_rebalance(end);
        Ok(CommandOutput::Plain)
    }

    fn finish_rebalance(&mut self, end: RebalanceEnd) {
        let Some(known) = self.rebalance.as_mut().filter(|known| known.is_active()) else { return };
        let was_moved = known.moving.take().is_some() && end == RebalanceEnd::Balanced;
        known.moved = known.moved.saturating_add(u32::from(was_moved));
        known.end = Some(end);
    }
}

#[cfg(test)]
mod tests {
    use mill_model::SettingsChange;

    use super::*;

    fn active(cluster: &Cluster) -> Option<u32> {
        cluster.rebalance.as_ref().filter(|known| known.is_active()).map(|known| known.moved)
    }

    #[test]
    fn replicas_that_have_left_their_nodes_are_counted() {
        let mut cluster = Cluster::default();
        cluster.begin_rebalance(false).unwrap();
        for alloc in ["web-1", "web-2"] {
            cluster.move_replica(alloc.parse().unwrap()).unwrap();
        }
        assert_eq!(active(&cluster), Some(1));
        let mut failed = cluster.clone();
        cluster.end_rebalance(RebalanceEnd::Balanced).unwrap();
        assert_eq!(cluster.rebalance.unwrap().moved, 2);
        failed.end_rebalance(RebalanceEnd::Failed("web-2".parse().unwrap())).unwrap();
        assert_eq!(failed.rebalance.unwrap().moved, 1);
    }

    #[test]
    fn rebalance_after_return_can_be_switched_off() {
        let mut cluster = Cluster::default();
        cluster.rebalance_after_return();
        assert_eq!(active(&cluster), Some(0));
        let change = |rebalance| SettingsChange { rebalance: Some(rebalance), ..SettingsChange::default() };
        cluster.change_settings(&change(false)).unwrap();
        assert_eq!(active(&cluster), None);
        cluster.rebalance_after_return();
        assert_eq!(active(&cluster), None);
        cluster.begin_rebalance(false).unwrap();
        cluster.change_settings(&change(false)).unwrap();
        assert_eq!(active(&cluster), Some(0), "a user asked for this one");
    }
}
