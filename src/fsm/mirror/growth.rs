//! Defines the phases in which a volume grows while its mirror stays in sync.
//!
//! The primary reserves the space first. The secondary then does the same, and enlarges both devices. Last, the primary enlarges the
//! file system. A new epoch ends this, because the primary then grows alone.

use mill_model::Bytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Growth {
    pub size: Bytes,
    pub phase: GrowthPhase,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrowthPhase {
    /// The primary's image has the new size.
    Reserved,
    /// The secondary can't follow, for this reason. It keeps trying.
    Refused(String),
    /// Both devices have the new size.
    Resized,
    /// The file system has it too. The state then forgets the growth.
    Done,
    /// The volume is nearly full, so the primary gives the connection up.
    Alone,
}

impl Growth {
    /// Returns true if the primary, or else the secondary, may report this now.
    pub(crate) fn may_follow(&self, present: Option<&Self>, is_primary: bool) -> bool {
        use GrowthPhase::{Alone, Done, Refused, Reserved, Resized};

        let Some(present) = present else { return is_primary && self.phase == Reserved };
        present.size == self.size
            && match (&present.phase, &self.phase) {
                (Reserved | Refused(_), Refused(_) | Resized) => !is_primary,
                (Refused(_), Alone) | (Resized, Done) => is_primary,
                _ => false,
            }
    }
}
