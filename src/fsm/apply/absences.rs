//! Protects the copies on nodes that missed a forced recovery.
//!
//! # Why
//! The lost part of the log may have made any of these nodes a volume's secondary, and then its primary. Its copy has the same stamp
//! as the others, so a later mirror would overwrite it. A copy that the mirror may still need is set aside when the primary gives it up,
//! and any other as soon as its node returns.
//!
//! Nodes of 0.4 would drop the marks that this needs, and so diverge. Until the last one is upgraded, the recovery itself gives up
//! each absent secondary, and no secondary takes over from an absent primary.

use std::collections::BTreeSet;

use mill_model::{NodeId, VolumeId};

use crate::cluster::Cluster;
use crate::level::{MIRROR_CHANGES, MIRRORS};
use crate::mirror::{Mirror, MirrorPhase};
use crate::transfer::{Leftover, LeftoverKind};
use crate::volume::Volume;
use crate::volume_kind::Backing;

impl Cluster {
    /// Changes the state of a forced recovery, so that it keeps the data of the nodes that may have seen more of the log.
    pub fn note_absences_in_recovery(&mut self, is_absent: &dyn Fn(NodeId) -> bool) {
        if self.level < MIRRORS {
            return;
        }
        let absent: BTreeSet<NodeId> = self.nodes.keys().copied().filter(|node| is_absent(*node)).collect();
        for (id, mut mirror) in self.mirrors.clone() {
            note_absent_members(&mut mirror, is_absent);
            self.mirrors.insert(id, mirror);
        }

        // A new secondary gets its copy from a primary, which is then absent too.
        for (id, volume) in self.volumes.clone() {
            let has_absent_member = self.mirror_of(&id).is_some_and(|it| !it.absent_in_recovery.is_empty());
            if volume.backing() == Backing::Image && (is_absent(volume.node) || has_absent_member) {
                for node in absent.iter().filter(|node| **node != volume.node) {
                    self.set_unknown_copy_aside(&id, *node);
                }
            }
        }

        if self.level < MIRROR_CHANGES {
            self.replace_marks(&absent);
        }
    }

    /// Protects the same copies with a state that 0.4 can store.
    fn replace_marks(&mut self, absent: &BTreeSet<NodeId>) {
        for (_, mut mirror) in self.mirrors.clone() {
            mirror.absent_in_recovery.clear();
            if let Some(node) = mirror.pair.secondary.filter(|node| absent.contains(node)) {
                mirror.volume_ids().for_each(|id| self.leave_copy(id, node, LeftoverKind::Diverged));
            } else if mirror.is_in_sync() && absent.contains(&mirror.pair.primary) {
                // A takeover would overwrite the primary's copy, and a person's failover sets it aside. In this phase, the
                // secondary can still report writes that the primary's disk has failed.
                mirror.pair.phase = MirrorPhase::Copying;
                mirror.copy_complete_at = Some(self.time);
            }
            self.put_mirror(mirror);
        }

        // A secondary that the leader replaces later would delete its copy.
        for node in absent {
            self.remove_from_mirrors(*node);
        }
    }

    /// Keeps the copy that the primary has just given up from being overwritten, if it may have the newest writes.
    pub(super) fn set_absent_copy_aside(&mut self, mirror: &mut Mirror) {
        let absent = std::mem::take(&mut mirror.absent_in_recovery);
        if let Some(node) = mirror.pair.secondary.filter(|node| absent.contains(node)) {
            mirror.volume_ids().for_each(|id| self.leave_copy(id, node, LeftoverKind::Diverged));
            mirror.copy_complete_at = None;
        }
    }

    /// A node without such a copy does nothing.
    fn set_unknown_copy_aside(&mut self, id: &VolumeId, node: NodeId) {
        let stamp = self.volumes.get(id).and_then(Volume::stamp);
        let removal = Leftover { volume: id.clone(), node, stamp, kind: LeftoverKind::Copy };
        let was_to_be_removed = self.leftovers.remove(&removal).is_some();

        let mut is_secondary = false;
        if let Some(mut mirror) = self.mirror_of(id).cloned() {
            is_secondary = mirror.pair.secondary == Some(node);
            mirror.former.take_if(|copy| copy.node == node);
            self.mirrors.insert(mirror.id, mirror);
        }
        if was_to_be_removed || !is_secondary {
            self.leave_over(Leftover { kind: LeftoverKind::Diverged, ..removal });
        }
    }
}

/// Marks the absent nodes of a mirror whose secondary may have taken over, or lost its primary.
fn note_absent_members(mirror: &mut Mirror, is_absent: &dyn Fn(NodeId) -> bool) {
    let nodes = [mirror.pair.primary].into_iter().chain(mirror.pair.secondary);
    let absent: BTreeSet<NodeId> = nodes.filter(|node| is_absent(*node)).collect();
    if !mirror.pair.phase.involves_secondary() {
        if absent.len() < 2 {
            return;
        }
        // The two may have synced and switched in the lost part of the log.
        mirror.pair = mirror.pair.disconnected();
    }
    mirror.absent_in_recovery.extend(absent);
}
