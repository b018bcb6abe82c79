//! Writes DRBD's metadata for a new device, and reads one fact from that of an earlier device.
//!
//! The format is `struct meta_data_on_disk` (drivers/block/drbd/drbd_main.c), in big-endian numbers: a superblock, an activity
//! log, and a bitmap of the blocks that the peer lacks.
//!
//! # Why
//! A device never starts from earlier metadata. After a crash or a restore, DRBD would take two different copies for equal, or copy
//! the older over the newer. With new metadata the copy always goes from the device that Mill has made primary.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use mill_model::Bytes;

use super::super::SECTOR_BYTES;
use crate::files;

/// Each bit of the bitmap stands for so many bytes.
pub(super) const BLOCK_BYTES: u32 = 4096;

/// The current identifier, that of the bitmap, and two earlier ones follow the device's size.
const IDENTIFIERS_AT: usize = 8;
const FIELDS_AT: usize = 56;

const JUST_CREATED: u64 = 4;
const ACTIVITY_LOG_IS_CLEAN: u32 = 1 << 7;
const MAGIC: u32 = 0x8374_026b;

/// Offsets in sectors.
const ACTIVITY_LOG_AT: u32 = 8;
const BITMAP_AT: u32 = 72;

/// The kernel refuses a smaller device. The superblock and the log also fit into it.
const SIZE_UNIT: u64 = 1 << 20;

/// Replaces the file at `path` with the metadata of an image whose content is unknown.
pub(in crate::volumes) fn create(path: &Path, image: Bytes) -> io::Result<File> {
    let bitmap = image.0.div_ceil(u64::from(BLOCK_BYTES) * 8);
    let length = bitmap.next_multiple_of(SIZE_UNIT) + SIZE_UNIT;
    let sectors = u32::try_from(length / SECTOR_BYTES).map_err(io::Error::other)?;

    let mut block = vec![0; IDENTIFIERS_AT];
    block.extend(JUST_CREATED.to_be_bytes());
    block.resize(FIELDS_AT, 0);
    let log_extents = 0;
    for field in [ACTIVITY_LOG_IS_CLEAN, MAGIC, sectors, ACTIVITY_LOG_AT, log_extents, BITMAP_AT, BLOCK_BYTES]
    {
        block.extend(field.to_be_bytes());
    }

    // The loop device of an earlier resource may still have the old file.
    files::remove(path)?;
    let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
    file.write_all(&block)?;
    // Real zeros, because a full disk must not fail a later write.
    io::copy(&mut io::repeat(0).take(length - block.len() as u64), &mut file)?;
    file.sync_all()?;
    files::sync(path.parent().unwrap_or(path))?;
    Ok(file)
}

/// Returns true if the device of this metadata has taken writes that its peer's disk didn't. A secondary does when the primary's
/// disk fails (`after_state_ch` in drivers/block/drbd/drbd_state.c).
pub(in crate::volumes) fn is_ahead(path: &Path) -> io::Result<bool> {
    let mut head = vec![];
    match File::open(path) {
        Ok(file) => file.take(FIELDS_AT as u64).read_to_end(&mut head)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    Ok(head.get(IDENTIFIERS_AT..).is_some_and(has_bitmap_identifier))
}

/// DRBD moves the current identifier to the second place when it begins to write without its peer.
pub(super) fn has_bitmap_identifier(identifiers: &[u8]) -> bool {
    identifiers.get(8..16).is_some_and(|identifier| identifier != [0; 8])
}
