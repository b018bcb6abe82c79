//! Takes snapshots of a machine's Raft disk, and reverts it to them.

use mill_drivers_storage::disk::Crash;
use mill_model::NodeId;

use super::log::note;
use super::{SimResult, World};

impl World {
    /// Takes a snapshot, or reverts to the one that the machine has.
    pub(super) fn snapshot_or_revert(&mut self) -> SimResult {
        if self.here.snapshot.is_some() {
            return self.revert().map(drop);
        }
        if self.here.rot.is_none() && self.is_following_member() {
            note!(self, "a snapshot of the disk is taken");
            self.here.snapshot = Some(self.here.disk.snapshot());
        }
        Ok(())
    }

    /// Reverts one of the machines that still have a snapshot. Returns false if there is none.
    pub(super) fn revert_any(&mut self) -> SimResult<bool> {
        for node in self.nodes() {
            self.visit(node);
            if self.revert()? {
                self.on_each(|world| world.here.snapshot = None);
                return Ok(true);
            }
        }
        self.on_each(|world| world.here.snapshot = None);
        Ok(false)
    }

    fn revert(&mut self) -> SimResult<bool> {
        let is_safe = self.here.rot.is_none() && self.is_redundant();
        let Some(snapshot) = self.here.snapshot.take_if(|_| is_safe) else { return Ok(false) };
        note!(self, "the disk is reverted to its snapshot");
        self.tally.reverts += 1;
        self.die(Crash::Torn)?;
        self.mend_log();
        self.here.disk.revert_to(&snapshot);
        Ok(true)
    }

    fn is_following_member(&self) -> bool {
        let own = self.here.daemon.as_ref().map(|daemon| &daemon.raft);
        own.is_some_and(|own| own.follows() && own.cluster.nodes.contains_key(&self.here.id))
    }

    /// Returns true if this node follows, and all others have every entry that it has. Otherwise a revert is a second failure.
    fn is_redundant(&self) -> bool {
        let Some(own) = self.here.daemon.as_ref().map(|daemon| &daemon.raft) else { return false };
        let has_all = |node: &NodeId| {
            let other = self.machine(*node).and_then(|machine| machine.daemon.as_ref());
            other.is_some_and(|other| other.raft.has_applied_log_of(own))
        };
        self.is_following_member() && own.cluster.nodes.keys().all(has_all)
    }
}
