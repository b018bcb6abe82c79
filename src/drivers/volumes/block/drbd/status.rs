//! Reads the kernel's description of a DRBD resource.

use std::ffi::CStr;

use mill_model::Bytes;
use mill_model::mirror::{DeviceState, DiskState, Link};

use super::{CONTEXT, NO_DEVICE, OWN_ADDRESS, PEER_ADDRESS, RESOURCE_NAME, STATE, metadata, split_answer};
use crate::netlink::attribute;

/// Attributes of [`STATE`].
const STATE_BITS: u16 = 2;
const CAPACITY: u16 = 3;
const IDENTIFIERS: u16 = 7;
const BLOCKS_OUT_OF_SYNC: u16 = 10;

/// Values in `union drbd_state` (linux/drbd.h).
const ROLE_PRIMARY: u32 = 1;
const STANDALONE: u32 = 0;
const CONNECTED: u32 = 10;
const DISKLESS: u32 = 0;
const FAILED: u32 = 2;
const UP_TO_DATE: u32 = 8;

/// `susp`, `susp_nod` and `susp_fen`.
const SUSPENDED: u32 = 1 << 17 | 1 << 21 | 1 << 22;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::volumes) struct Resource {
    pub(in crate::volumes) name: String,
    /// `None` if its creation was interrupted.
    pub(in crate::volumes) minor: Option<u32>,
    pub(in crate::volumes) state: DeviceState,
    pub(in crate::volumes) size: Bytes,
    pub(in crate::volumes) out_of_sync: Bytes,
    /// As [`metadata::is_ahead`]. `None` if it has no disk.
    pub(in crate::volumes) is_ahead: Option<bool>,
    /// The two ends of its connection, as the kernel has them. `None` if that is closed.
    pub(super) addresses: Option<(Vec<u8>, Vec<u8>)>,
}

impl Resource {
    pub(super) fn read(answer: &[u8]) -> Option<Self> {
        let (minor, _, attributes) = split_answer(answer)?;
        let context = attribute(attributes, CONTEXT)?;
        let state = attribute(attributes, STATE).unwrap_or_default();
        let number = |kind| {
            attribute(state, kind).and_then(<[u8]>::first_chunk).map_or(0, |it| u64::from_ne_bytes(*it))
        };
        let bits = attribute(state, STATE_BITS)
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |it| u32::from_ne_bytes(*it));
        let out_of_sync = Bytes(number(BLOCKS_OUT_OF_SYNC).saturating_mul(metadata::BLOCK_BYTES.into()));
        let addresses = attribute(context, OWN_ADDRESS).zip(attribute(context, PEER_ADDRESS));
        Some(Self {
            name: text(attribute(context, RESOURCE_NAME)?),
            minor: (minor != NO_DEVICE).then_some(minor),
            state: device_state(bits, out_of_sync),
            size: Bytes(number(CAPACITY).saturating_mul(super::super::SECTOR_BYTES)),
            out_of_sync,
            is_ahead: attribute(state, IDENTIFIERS).map(metadata::has_bitmap_identifier),
            addresses: addresses.map(|(own, peer)| (own.to_vec(), peer.to_vec())),
        })
    }
}

pub(super) fn text(value: &[u8]) -> String {
    CStr::from_bytes_until_nul(value).map_or(value, CStr::to_bytes).escape_ascii().to_string()
}

fn device_state(bits: u32, out_of_sync: Bytes) -> DeviceState {
    let field = |shift: u32, width: u32| bits >> shift & ((1 << width) - 1);
    let is_primary = field(0, 2) == ROLE_PRIMARY;
    let connection = field(4, 5);
    let peer_disk = match disk_state(field(13, 4)) {
        DiskState::Complete if is_primary && connection > CONNECTED => DiskState::Incomplete,
        // DRBD calls a peer up to date whose identifiers match, even if it knows of blocks that differ.
        DiskState::Complete if is_primary && out_of_sync > Bytes(0) => DiskState::Failed,
        state => state,
    };
    DeviceState {
        is_primary,
        is_frozen: bits & SUSPENDED != 0,
        disk: disk_state(field(9, 4)),
        link: match connection {
            STANDALONE => Link::Closed,
            CONNECTED.. => Link::Connected { peer_disk, peer_is_primary: field(2, 2) == ROLE_PRIMARY },
            _ => Link::Waiting,
        },
    }
}

const fn disk_state(value: u32) -> DiskState {
    match value {
        DISKLESS | FAILED => DiskState::Failed,
        UP_TO_DATE => DiskState::Complete,
        _ => DiskState::Incomplete,
    }
}
