//! Models one volume on one node: its disk and its DRBD device, as drivers/block/drbd of Linux 6.1 has it.

use mill_model::Bytes;
use mill_model::mirror::{CopyFiles, CopyState, DeviceState, DiskState, Link, MirrorEpoch};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    /// True if the image has every acknowledged write.
    pub(super) has_all: bool,
    /// True if it would still have them after a power cut.
    pub(super) has_all_on_disk: bool,
    /// True if it has lost writes that no bitmap knows of.
    pub(super) has_gap: bool,
    pub(super) epoch: MirrorEpoch,
    pub(super) is_ahead: bool,
    pub(super) device: Option<Device>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Device {
    pub(super) state: DeviceState,
    /// True until its new metadata has met a peer's.
    pub(super) is_new: bool,
    /// True if it has begun to write without its peer.
    pub(super) has_diverged: bool,
}

impl Device {
    pub(super) const NEW: Self = Self {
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
    pub(super) const fn new(has_all: bool) -> Self {
        Self {
            has_all,
            has_all_on_disk: has_all,
            has_gap: !has_all,
            epoch: MirrorEpoch(0),
            is_ahead: false,
            device: None,
        }
    }

    pub(super) fn inspect(&self) -> CopyState {
        CopyState {
            files: Some(CopyFiles { size: Some(Bytes(1)), epoch: self.epoch, is_ahead: self.is_ahead }),
            device: self.state(),
            remaining: Bytes(0),
        }
    }

    pub(super) fn state(&self) -> Option<DeviceState> {
        self.device.map(|device| device.state)
    }

    pub(super) fn link(&self) -> Link {
        self.state().map_or(Link::Closed, |state| state.link)
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.link(), Link::Connected { .. })
    }

    pub(super) fn has_disk(&self, disk: DiskState) -> bool {
        self.state().is_some_and(|state| state.disk == disk)
    }

    pub(super) fn is_primary(&self) -> bool {
        self.state().is_some_and(|state| state.is_primary)
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut DeviceState)) {
        if let Some(device) = &mut self.device {
            change(&mut device.state);
        }
    }

    /// A primary freezes unless it knows that its peer is incomplete (`sanitize_state`).
    pub(super) fn lose_link(&mut self, link: Link) {
        self.change(|state| {
            if let Link::Connected { peer_disk, .. } = state.link {
                state.is_frozen |=
                    state.is_primary && state.disk != DiskState::Failed && peer_disk != DiskState::Incomplete;
            }
            state.link = link;
        });
    }

    pub(super) fn serve(&mut self) {
        let device = self.device.get_or_insert(Device::NEW);
        if device.state.disk != DiskState::Failed {
            device.state =
                DeviceState { is_primary: true, is_frozen: false, disk: DiskState::Complete, ..device.state };
            device.has_diverged = true;
            self.is_ahead = true;
        }
    }

    pub(super) const fn lose_cache(&mut self) {
        self.has_gap |= self.has_all && !self.has_all_on_disk;
        self.has_all = self.has_all_on_disk;
        self.device = None;
    }

    pub(super) const fn miss_write(&mut self) {
        self.has_all = false;
        self.has_all_on_disk = false;
    }
}

/// Tells each of two connected devices the other's state.
pub(super) fn exchange_states([first, second]: &mut [Replica; 2]) {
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
pub(super) fn handshake(source: &mut Replica, target: &mut Replica) -> bool {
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

pub(super) fn finish_copy(source: &mut Replica, target: &mut Replica) {
    target.has_all = source.has_all && !target.has_gap;
    target.change(|state| state.disk = DiskState::Complete);
    source.is_ahead = false;
    source.device = source.device.map(|device| Device { has_diverged: false, ..device });
}
