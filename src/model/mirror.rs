//! Defines the values that the cluster state, the decisions and the driver of a mirror share (see `mill_fsm::mirror`).

use std::fmt;
use std::net::IpAddr;

use crate::limits::{MIRROR_GROWTH_UNIT, MIRROR_SIZE_FACTOR, MIRROR_SIZE_MIN};
use crate::{Bytes, NodeId, Timestamp, VolumeId};

/// A mirror, by the millisecond of its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MirrorId(pub u64);

/// Numbers the agreements between a mirror's two nodes. Each epoch has at most one connection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MirrorEpoch(pub u64);

/// The random value from which the secrets of a mirror's connections are derived.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub struct MirrorKey(pub u128);

/// One node's copy of a mirrored volume, as the cluster state describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorCopy {
    pub volume: VolumeId,
    pub stamp: Option<Timestamp>,
    pub node: NodeId,
    pub size: Bytes,
    /// The TCP port on both nodes.
    pub port: u16,
    /// Names the mirror during the first epoch of data that no container has used. Only the blocks that its image has allocated
    /// are then copied.
    pub new_in: Option<MirrorId>,
}

/// The connection of one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorConnection {
    pub epoch: MirrorEpoch,
    pub key: MirrorKey,
    pub own_address: IpAddr,
    pub peer_address: IpAddr,
    /// True if the secondary's intact devices and clean copies keep their metadata, so that only the later changes are sent.
    pub resumes: bool,
}

/// A copy as its node finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyState {
    /// `None` if the disk can't be read.
    pub files: Option<CopyFiles>,
    /// `None` after a boot, and after the device was stopped.
    pub device: Option<DeviceState>,
    /// The amount that the running copy has yet to compare.
    pub remaining: Bytes,
    /// `Some` while requests to a mounted volume are waiting. The number changes when they make progress.
    pub waiting_io: Option<u64>,
    /// The amount that the device has received from its peer. The counter may start again.
    pub received: Bytes,
}

/// The part of a copy's state that survives a boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyFiles {
    /// The size of the image. `None` if the node has none.
    pub size: Option<Bytes>,
    /// The last epoch in which this node has connected, or has given up its connection as the primary.
    pub epoch: MirrorEpoch,
    /// True if the copy has taken writes that its peer's disk didn't.
    pub is_ahead: bool,
    /// True if the node has shut down while the copy was in sync, and the image hasn't changed since.
    pub is_clean: bool,
    /// True if its file system has smaller blocks than the disk has sectors. Its writes would fail in a mirror.
    pub has_too_small_blocks: bool,
}

/// The state of a DRBD device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DeviceState {
    /// True if it can be mounted.
    pub is_primary: bool,
    /// True if it holds back all I/O, because it has lost a peer that had every write.
    pub is_frozen: bool,
    pub disk: DiskState,
    pub link: Link,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DiskState {
    /// It has every write that the device has completed.
    Complete,
    /// It is being filled, or waits for that.
    Incomplete,
    /// The kernel has dropped it after an I/O error.
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Link {
    /// The device accepts no connection.
    Closed,
    /// It connects as soon as its peer answers.
    Waiting,
    Connected {
        peer_disk: DiskState,
        peer_is_primary: bool,
    },
}

impl MirrorEpoch {
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for MirrorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MirrorKey(..)")
    }
}

/// Returns the size for a mirrored volume whose config has none, in whole gigabytes.
pub fn automatic_size(used: Bytes) -> Bytes {
    const GIGABYTE: u64 = 1 << 30;
    let wanted = used.0.saturating_mul(MIRROR_SIZE_FACTOR).div_ceil(GIGABYTE).saturating_mul(GIGABYTE);
    Bytes(wanted).max(MIRROR_SIZE_MIN)
}

/// Returns the next size of such a volume. It takes at most half of the disk's room, which images, logs and restores need too.
pub fn grown_size(size: Bytes, used: Bytes, room: Option<Bytes>) -> Bytes {
    let step_max = room.map_or(u64::MAX, |room| room.0 / 2 / MIRROR_GROWTH_UNIT.0 * MIRROR_GROWTH_UNIT.0);
    automatic_size(used).clamp(size, Bytes(size.0.saturating_add(step_max)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_triples_the_data_but_leaves_half_of_the_room() {
        let grown =
            |room: u64| grown_size(Bytes(2048 << 20), Bytes(1500 << 20), Some(Bytes(room << 20))).0 >> 20;
        assert_eq!([100_000, 3300, 500].map(grown), [5120, 3584, 2048]);
    }
}
