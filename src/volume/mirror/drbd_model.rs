//! Models one volume on one node: its disk and its DRBD device, as drivers/block/drbd of Linux 6.1 has it.
//!
//! The model checker and the simulation both use it.

use mill_model::Bytes;
use mill_model::mirror::{CopyFiles, CopyState, DeviceState, DiskState, Link, MirrorEpoch};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Replica {
    /// True if the image has every acknowledged write.
    pub has_all: bool,
    /// True if it would still have them after a power cut.
    pub has_all_on_disk: bool,
    /// True if it has lost writes that no bitmap knows of.
    pub has_gap: bool,
    pub epoch: MirrorEpoch,
    pub is_ahead: bool,
    pub is_clean: bool,
    pub device: Option<Device>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Device {
    pub state: DeviceState,
    /// True until its new metadata has met a peer's.
    pub is_new: bool,
    /// True if it has begun to write without its peer.
    pub has_diverged: bool,
}

impl Device {
    pub const NEW: Self = Self {
        state: DeviceState {
            is_primary: false,
            is_frozen: false,
            disk: DiskState::Incomplete,
            link: Link::Closed,
        },
        is_new: true,
        has_diverged: false,
    };
}

impl Replica {
    pub const fn new(has_all: bool) -> Self {
        Self {
            has_all,
            has_all_on_disk: has_all,
            has_gap: !has_all,
            epoch: MirrorEpoch(0),
            is_ahead: false,
            is_clean: false,
            device: None,
        }
    }

    pub fn inspect(&self) -> CopyState {
        CopyState {
            waiting_io: None,
            received: Bytes(0),
            files: Some(CopyFiles {
                size: Some(Bytes(1)),
                epoch: self.epoch,
                is_ahead: self.is_ahead,
                is_clean: self.is_clean,
                has_too_small_blocks: false,
            }),
            device: self.state(),
            remaining: Bytes(0),
        }
    }

    pub fn state(&self) -> Option<DeviceState> {
        self.device.map(|device| device.state)
    }

    pub fn link(&self) -> Link {
        self.state().map_or(Link::Closed, |state| state.link)
    }

    pub fn is_connected(&self) -> bool {
        matches!(self.link(), Link::Connected { .. })
    }

    pub fn has_disk(&self, disk: DiskState) -> bool {
        self.state().is_some_and(|state| state.disk == disk)
    }

    pub fn is_primary(&self) -> bool {
        self.state().is_some_and(|state| state.is_primary)
    }

    pub fn change(&mut self, change: impl FnOnce(&mut DeviceState)) {
        if let Some(device) = &mut self.device {
            change(&mut device.state);
        }
    }

    /// A primary freezes unless it knows that its peer is incomplete (`sanitize_state`).
    pub fn lose_link(&mut self, link: Link) {
        self.change(|state| {
            if let Link::Connected { peer_disk, .. } = state.link {
                state.is_frozen |=
                    state.is_primary && state.disk != DiskState::Failed && peer_disk != DiskState::Incomplete;
            }
            state.link = link;
        });
    }

    pub fn serve(&mut self) {
        let device = self.device.get_or_insert(Device::NEW);
        if device.state.disk != DiskState::Failed {
            device.state =
                DeviceState { is_primary: true, is_frozen: false, disk: DiskState::Complete, ..device.state };
            device.has_diverged = true;
            self.is_ahead = true;
        }
    }

    /// Writes the image's cache to its disk.
    pub fn flush(&mut self) {
        if self.has_disk(DiskState::Complete) {
            self.has_all_on_disk = self.has_all;
        }
    }

    /// Removes the device of a machine that shuts down, after its containers have ended.
    pub fn shut_down(&mut self) {
        self.is_clean |= matches!(self.link(), Link::Connected { peer_disk: DiskState::Complete, .. })
            && self.has_disk(DiskState::Complete)
            && !self.is_ahead;
        self.flush();
        self.device = None;
    }

    /// Replaces the mark beside the image.
    pub const fn mark(&mut self, epoch: MirrorEpoch) {
        self.epoch = epoch;
        self.is_clean = false;
    }

    /// Gives a secondary a device, unless it keeps a present one that has only lost its connection.
    pub fn prepare_to_receive(&mut self, keeps_device: bool, keeps_metadata: bool) {
        let is_intact = self.link() != Link::Closed && !self.is_ahead && !self.has_disk(DiskState::Failed);
        if !(keeps_device && is_intact) {
            self.device = Some(Device { is_new: !keeps_metadata, ..Device::NEW });
            self.is_ahead = false;
        }
    }

    pub fn connect(&mut self, epoch: MirrorEpoch) {
        self.mark(epoch);
        self.lose_link(Link::Waiting);
    }

    /// A write that goes to a lost peer waits until the node notices that.
    pub fn can_write(&self, peer: &Self) -> bool {
        let has_peer = self.is_connected() && peer.is_connected();
        self.state().is_some_and(|state| state.is_primary && !state.is_frozen)
            && (has_peer || !self.is_connected())
            && (self.has_disk(DiskState::Complete) || has_peer && peer.has_disk(DiskState::Complete))
    }

    /// Acknowledges a write. It is synced on this disk, but may be in the peer's cache. Returns true if the writer has seen stale data.
    pub fn write(&mut self, peer: &mut Self) -> bool {
        let is_local = self.has_disk(DiskState::Complete);
        let is_stale = if is_local { !self.has_all } else { !peer.has_all };
        if is_local {
            self.has_all_on_disk = self.has_all;
        } else {
            self.miss_write();
        }
        if self.is_connected() && !peer.has_disk(DiskState::Failed) {
            peer.has_all_on_disk = false;
        } else {
            peer.miss_write();
        }
        is_stale
    }

    pub const fn lose_cache(&mut self) {
        self.has_gap |= self.has_all && !self.has_all_on_disk;
        self.has_all = self.has_all_on_disk;
        self.device = None;
    }

    /// The primary has sent its changes to another image, and its bitmap has forgotten them.
    pub const fn miss_copy(&mut self) {
        self.has_gap |= !self.has_all;
    }

    pub const fn miss_write(&mut self) {
        self.has_all = false;
        self.has_all_on_disk = false;
    }
}

/// Tells each of two connected devices the other's state.
pub fn exchange_states([first, second]: &mut [Replica; 2]) {
    if !first.is_connected() || !second.is_connected() {
        return;
    }
    let tell = |own: &mut Replica, peer: Replica| {
        let Some(peer) = peer.state() else { return };
        own.change(|state| {
            state.link = Link::Connected { peer_disk: peer.disk, peer_is_primary: peer.is_primary }
        });
        // It records a new identifier (`after_state_ch`).
        own.is_ahead |=
            peer.disk == DiskState::Failed && peer.is_primary && own.has_disk(DiskState::Complete);
    };
    tell(first, *second);
    tell(second, *first);
}

/// Connects two waiting devices (`drbd_sync_handshake`). Returns true if a copy begins.
pub fn handshake(source: &mut Replica, target: &mut Replica) -> bool {
    let (Some(from), Some(to)) = (source.device, target.device) else { return false };
    // A primary without a disk accepts only a peer with its own identifier (`receive_uuids`).
    let has_no_data =
        from.state.disk != DiskState::Complete && (to.state.disk != DiskState::Complete || from.has_diverged);
    if source.epoch != target.epoch || to.state.is_primary || from.is_new && !to.is_new || has_no_data {
        source.lose_link(Link::Closed);
        target.lose_link(Link::Closed);
        return false;
    }

    let is_copied = source.has_disk(DiskState::Complete)
        && to.state.disk != DiskState::Failed
        && (from.has_diverged || to.state.disk == DiskState::Incomplete);
    let link = Link::Connected { peer_disk: DiskState::Incomplete, peer_is_primary: false };
    source.device =
        Some(Device { state: DeviceState { link, is_frozen: false, ..from.state }, is_new: false, ..from });
    let disk = if is_copied { DiskState::Incomplete } else { to.state.disk };
    target.device = Some(Device { state: DeviceState { link, disk, ..to.state }, is_new: false, ..to });
    // With new metadata, all blocks are compared.
    target.has_gap &= !to.is_new;
    is_copied
}

pub fn finish_copy(source: &mut Replica, target: &mut Replica) {
    target.has_all = source.has_all && !target.has_gap;
    target.change(|state| state.disk = DiskState::Complete);
    source.is_ahead = false;
    source.device = source.device.map(|device| Device { has_diverged: false, ..device });
}
