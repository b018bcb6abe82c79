//! Reads the kernel's description of a DRBD resource.

use std::ffi::CStr;

use mill_drivers_system::netlink::attribute;
use mill_model::Bytes;
use mill_model::mirror::{DeviceState, DiskState, Link};

use super::{CONTEXT, NO_DEVICE, OWN_ADDRESS, PEER_ADDRESS, RESOURCE_NAME, STATE, metadata, split_answer};

/// Attributes of [`STATE`].
const STATE_BITS: u16 = 2;
const CAPACITY: u16 = 3;
const IDENTIFIERS: u16 = 7;
const BLOCKS_OUT_OF_SYNC: u16 = 10;
const SECTORS_RECEIVED: u16 = 16;

/// Values in `union drbd_state` (linux/drbd.h).
const ROLE_PRIMARY: u32 = 1;
const STANDALONE: u32 = 0;
const CONNECTED: u32 = 10;
const VERIFYING: [u32; 2] = [18, 19];
const DISKLESS: u32 = 0;
const FAILED: u32 = 2;
const UP_TO_DATE: u32 = 8;

/// `susp`, `susp_nod` and `susp_fen`.
const SUSPENDED: u32 = 1 << 17 | 1 << 21 | 1 << 22;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resource {
    pub(crate) name: String,
    /// `None` if its creation was interrupted.
    pub(crate) minor: Option<u32>,
    pub(crate) state: DeviceState,
    pub(crate) size: Bytes,
    pub(crate) out_of_sync: Bytes,
    pub(crate) received: Bytes,
    /// True if DRBD calls the connected peer up to date, but knows of blocks that differ.
    pub(crate) has_differences: bool,
    pub(crate) is_verifying: bool,
    /// As [`metadata::is_ahead`]. `None` if it has no disk.
    pub(crate) is_ahead: Option<bool>,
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
        let has_differences =
            out_of_sync > Bytes(0) && connection(bits) == CONNECTED && peer_disk(bits) == DiskState::Complete;
        let addresses = attribute(context, OWN_ADDRESS).zip(attribute(context, PEER_ADDRESS));
        Some(Self {
            name: text(attribute(context, RESOURCE_NAME)?),
            minor: (minor != NO_DEVICE).then_some(minor),
            state: device_state(bits, has_differences),
            size: Bytes(number(CAPACITY).saturating_mul(super::super::SECTOR_BYTES)),
            out_of_sync,
            received: Bytes(number(SECTORS_RECEIVED).saturating_mul(super::super::SECTOR_BYTES)),
            has_differences,
            is_verifying: VERIFYING.contains(&connection(bits)),
            is_ahead: attribute(state, IDENTIFIERS).map(metadata::has_bitmap_identifier),
            addresses: addresses.map(|(own, peer)| (own.to_vec(), peer.to_vec())),
        })
    }
}

pub(super) fn text(value: &[u8]) -> String {
    CStr::from_bytes_until_nul(value).map_or(value, CStr::to_bytes).escape_ascii().to_string()
}

fn device_state(bits: u32, has_differences: bool) -> DeviceState {
    let is_primary = field(bits, 0, 2) == ROLE_PRIMARY;
    let connection = connection(bits);
    let is_copying = connection > CONNECTED && !VERIFYING.contains(&connection);
    let peer_disk = match peer_disk(bits) {
        DiskState::Complete if is_primary && is_copying => DiskState::Incomplete,
        DiskState::Complete if is_primary && has_differences => DiskState::Failed,
        state => state,
    };
    DeviceState {
        is_primary,
        is_frozen: bits & SUSPENDED != 0,
        disk: disk_state(field(bits, 9, 4)),
        link: match connection {
            STANDALONE => Link::Closed,
            CONNECTED.. => Link::Connected { peer_disk, peer_is_primary: field(bits, 2, 2) == ROLE_PRIMARY },
            _ => Link::Waiting,
        },
    }
}

const fn field(bits: u32, shift: u32, width: u32) -> u32 {
    bits >> shift & ((1 << width) - 1)
}

const fn connection(bits: u32) -> u32 {
    field(bits, 4, 5)
}

const fn peer_disk(bits: u32) -> DiskState {
    disk_state(field(bits, 13, 4))
}

const fn disk_state(value: u32) -> DiskState {
    match value {
        DISKLESS | FAILED => DiskState::Failed,
        UP_TO_DATE => DiskState::Complete,
        _ => DiskState::Incomplete,
    }
}
