//! Decides which operations each kind of volume supports.

use std::fmt;

use super::{Backing, Kind, Protection, Refusal};

/// An operation on an existing volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    BackUp,
    Restore,
    Import,
    /// Brings back the data that a restore or an import has replaced.
    Revert,
    /// Reads the files as an archive.
    Export,
    /// Changes the node, by [`Self::MoveByCopy`] or by [`Self::Reattach`].
    Move,
    MoveByCopy,
    /// Detaches the device from one node, and attaches it to another.
    Reattach,
    /// Copies the files into a volume of a chosen size.
    Resize,
    /// Enlarges the file system in place.
    Grow,
    AddStandby,
    AddMirror,
    /// Makes the second copy the volume, at a user's request.
    FailOver,
    /// Replaces the volume with an empty one after the loss of its node, if the config declares it disposable.
    Discard,
    /// Makes the volume the anonymous volume of a replica.
    AssignToReplica,
    /// Gives up the files that the volume has, so that its services start without them.
    Empty,
    /// Removes the volume from the cluster.
    Delete,
    /// Brings the volume back within a day of its deletion.
    Undelete,
}

/// Checks that a kind of volume supports an operation.
///
/// # Errors
/// The reason why it doesn't.
#[expect(clippy::match_same_arms, reason = "a table, with one group of rows for each subject")]
pub const fn allows(operation: Operation, kind: Kind) -> Result<(), Refusal> {
    use Backing::{Cloud, Directory, HostPath, Image};
    use Operation as Op;
    use Protection::{Mirror, Standby};

    // No arm has a wildcard, so a new operation or backing doesn't compile until it has its rules.
    match (operation, kind.backing) {
        (Op::BackUp | Op::Restore | Op::Import | Op::Revert, Directory | Image | HostPath | Cloud) => Ok(()),

        (Op::Export, Directory | Image | Cloud) => Ok(()),
        (Op::Export, HostPath) => Err(Refusal::HostPathReadable),

        (Op::Move, Directory | Image | Cloud) => Ok(()),
        (Op::MoveByCopy, Directory | Image) | (Op::Reattach, Cloud) => Ok(()),
        (Op::MoveByCopy, Cloud) => Err(Refusal::CloudReattached),
        (Op::Reattach, Directory | Image) => Err(Refusal::NotCloud),
        (Op::Move | Op::MoveByCopy | Op::Reattach, HostPath) => Err(Refusal::HostPathFixed),

        (Op::Resize, Directory | Image) | (Op::Grow, Image | Cloud) => Ok(()),
        (Op::Resize, Cloud) => Err(Refusal::CloudSizeInConfig),
        (Op::Grow, Directory) => Err(Refusal::NoSize),
        (Op::Resize | Op::Grow, HostPath) => Err(Refusal::HostPathUnmanaged),

        // A directory is resized first, because only an image can be mirrored. The mirror replaces a standby copy.
        (Op::AddMirror, Directory | Image) => Ok(()),
        (Op::AddStandby | Op::Discard, Directory | Image) => match kind.protection {
            Protection::None | Standby => Ok(()),
            Mirror => Err(Refusal::Mirrored),
        },
        (Op::FailOver, Directory | Image) => match kind.protection {
            Standby | Mirror => Ok(()),
            Protection::None => Err(Refusal::NoSecondCopy),
        },
        (Op::AddMirror | Op::AddStandby | Op::Discard, HostPath) => Err(Refusal::HostPathUnmanaged),
        (Op::FailOver, HostPath) => Err(Refusal::HostPathOnlyCopy),
        (Op::AddMirror | Op::AddStandby | Op::Discard | Op::FailOver, Cloud) => Err(Refusal::CloudFailsOver),

        (Op::AssignToReplica, Directory | Image) => Ok(()),
        (Op::AssignToReplica, HostPath) => Err(Refusal::HostPathUnmanaged),
        (Op::AssignToReplica, Cloud) => Err(Refusal::CloudNamed),

        (Op::Empty, Directory | Image | Cloud) => Ok(()),
        (Op::Empty, HostPath) => Err(Refusal::HostPathNotEmptied),

        (Op::Delete, Directory | Image | HostPath | Cloud) => Ok(()),
        (Op::Undelete, Directory | Image) => Ok(()),
        (Op::Undelete, HostPath) => Err(Refusal::HostPathKept),
        (Op::Undelete, Cloud) => Err(Refusal::CloudDestroyed),
    }
}

/// Completes the sentence "the volume can't …".
impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::BackUp => "be backed up",
            Self::Restore => "be restored",
            Self::Import => "take an import",
            Self::Revert => "be reverted",
            Self::Export => "be exported",
            Self::Move => "be moved",
            Self::MoveByCopy => "be moved by copying",
            Self::Reattach => "be attached to another node",
            Self::Resize => "be given a size",
            Self::Grow => "grow",
            Self::AddStandby => "have a standby copy",
            Self::AddMirror => "have a mirror",
            Self::FailOver => "fail over",
            Self::Discard => "be discarded",
            Self::AssignToReplica => "become an anonymous volume",
            Self::Empty => "be emptied",
            Self::Delete => "be deleted",
            Self::Undelete => "be recovered after its deletion",
        })
    }
}
