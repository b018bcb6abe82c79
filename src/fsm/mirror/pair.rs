//! Defines the agreement between a mirror's two nodes, and its changes.
//!
//! # Why
//! - **A step counts only in the epoch and the phase in which its node has chosen it.** A primary that continues alone and a
//!   secondary that takes over compete for the same epoch, so safety needs no clock.
//! - **A node gives up the other one's copy only if its own is complete.** Nothing else changes the roles, except a person.

use mill_model::NodeId;
use mill_model::mirror::MirrorEpoch;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Pair {
    pub epoch: MirrorEpoch,
    /// The node of the volumes.
    pub primary: NodeId,
    /// The node of their second copies. `None` if no node can have them.
    pub secondary: Option<NodeId>,
    pub phase: MirrorPhase,
    /// The primary has written this epoch beside its data. A disk with an earlier one was restored from a snapshot.
    pub primary_epoch: MirrorEpoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MirrorPhase {
    /// There is no connection, and there will be none until the primary begins a new epoch.
    Left,
    /// The primary has every write, and may write alone.
    Alone,
    /// As [`Self::Alone`], and the secondary waits for the connection.
    Ready,
    /// The primary overwrites the secondary's copy.
    Copying,
    /// The primary acknowledges no write that the secondary lacks.
    InSync,
    /// The secondary has writes that the primary's disk has failed to take, but it can't vouch for the rest. A person decides.
    Ahead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MirrorStep {
    /// The primary has disconnected, and its copy is complete.
    ContinueAlone,
    /// The secondary waits for the connection.
    Ready,
    /// The primary is about to connect.
    Start,
    /// The primary has seen that the secondary's copy is complete.
    InSync,
    /// The secondary has disconnected, and its copy is complete and on disk.
    Promote,
    /// The secondary has disconnected, and has no write that the primary lacks.
    Leave,
    /// The secondary has disconnected, and has such writes.
    Ahead,
}

impl MirrorPhase {
    /// Returns true if the secondary may have writes that the primary's disk lacks.
    pub const fn involves_secondary(self) -> bool {
        matches!(self, Self::Copying | Self::InSync | Self::Ahead)
    }
}

impl Pair {
    pub fn has(&self, node: NodeId) -> bool {
        self.primary == node || self.secondary == Some(node)
    }

    /// Returns the agreement after a step that a node has chosen in this epoch and phase. `None` if it is no longer possible.
    #[must_use]
    pub fn after(
        self,
        node: NodeId,
        epoch: MirrorEpoch,
        phase: MirrorPhase,
        step: MirrorStep,
    ) -> Option<Self> {
        use MirrorPhase::{Ahead, Alone, Copying, InSync, Left, Ready};

        let is_primary_step =
            matches!(step, MirrorStep::ContinueAlone | MirrorStep::Start | MirrorStep::InSync);
        let author = if is_primary_step { Some(self.primary) } else { self.secondary };
        if epoch != self.epoch || phase != self.phase || author != Some(node) {
            return None;
        }

        let next = Self { epoch: epoch.next(), ..self };
        match (step, self.phase) {
            (MirrorStep::ContinueAlone, _) => Some(Self { phase: Alone, primary_epoch: epoch, ..next }),
            (MirrorStep::Ready, Alone) => Some(Self { phase: Ready, ..self }),
            (MirrorStep::Start, Ready) => Some(Self { phase: Copying, ..self }),
            (MirrorStep::InSync, Copying) => Some(Self { phase: InSync, primary_epoch: epoch, ..self }),
            (MirrorStep::Promote, InSync) => Some(Self {
                primary: node,
                secondary: Some(self.primary),
                phase: Alone,
                primary_epoch: epoch,
                ..next
            }),
            (MirrorStep::Leave, Alone | Ready | Copying | InSync) => Some(Self { phase: Left, ..next }),
            (MirrorStep::Ahead, Copying | InSync) => Some(Self { phase: Ahead, ..next }),
            _ => None,
        }
    }

    /// Returns an agreement under which the nodes connect only after the primary has begun a new epoch.
    #[must_use]
    pub(crate) const fn disconnected(self) -> Self {
        Self { epoch: self.epoch.next(), phase: MirrorPhase::Left, ..self }
    }

    /// Returns the agreement after a person has given up the secondary's copy.
    #[must_use]
    pub(crate) const fn without_secondary(self) -> Self {
        Self { secondary: None, ..self.disconnected() }
    }
}
