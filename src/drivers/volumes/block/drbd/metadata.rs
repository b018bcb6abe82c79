//! Writes DRBD's metadata for a new device, and reads or reopens that of an earlier device.
//!
//! The format is `struct meta_data_on_disk` (drivers/block/drbd/drbd_main.c), in big-endian numbers: a superblock, an activity
//! log, and a bitmap of the blocks that the peer lacks.
//!
//! # Why
//! A device starts from earlier metadata only after a clean shutdown. After a crash or a restore, DRBD would take two different
//! copies for equal, or copy the older over the newer. With new metadata the copy always goes from the device that Mill has
//! made primary.
//!
//! For a new volume, both nodes start from an identifier that stands for an image of zeros, and the primary's
//! bitmap has the blocks that its file has allocated. So its first copy is as short as its data.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use mill_drivers_system::files;
use mill_model::Bytes;
use mill_model::mirror::MirrorId;
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::super::SECTOR_BYTES;

/// Each bit of the bitmap stands for so many bytes.
pub(super) const BLOCK_BYTES: u32 = 4096;

/// The current identifier, that of the bitmap, and two earlier ones follow the device's size.
const IDENTIFIERS_AT: usize = 8;
const FIELDS_AT: usize = 56;

const JUST_CREATED: u64 = 4;
const WAS_PRIMARY: u32 = 1 << 1;
const ALL_BLOCKS_DIFFER: u32 = 1 << 3;
const ACTIVITY_LOG_IS_CLEAN: u32 = 1 << 7;
const MAGIC: u32 = 0x8374_026b;

/// `MDF_CONSISTENT`, `MDF_WAS_UP_TO_DATE` and `MDF_PEER_OUT_DATED`. A promotion without them is forced, which replaces the identifier
/// twice, so that the peer's is forgotten (`drbd_set_role`).
const UP_TO_DATE: u32 = 1 | 1 << 4 | 1 << 5;

/// `DRBD_MAX_BIO_SIZE`. Without it, a device splits all I/O into blocks until its first connection.
const PEER_REQUEST_BYTES_MAX: u32 = 1 << 20;

/// The kernel clears the last word of a bitmap that it reads, if that word is full (`bm_count_bits` in drbd_bitmap.c). So the
/// metadata can't name any of an image's last 64 blocks.
const UNMARKABLE_TAIL_BYTES: u64 = 64 * BLOCK_BYTES as u64;

/// Offsets in sectors.
const ACTIVITY_LOG_AT: u32 = 8;
const BITMAP_AT: u32 = 72;

/// The kernel refuses a smaller device. The superblock and the log also fit into it.
const SIZE_UNIT: u64 = 1 << 20;

/// The known content of an image when its device is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Unknown,
    /// It has only zeros, and is to be filled by this mirror.
    Blank(MirrorId),
    /// It is the new volume of this mirror, and nothing writes to it before its device does.
    New(MirrorId),
}

/// Replaces the file at `path` with the metadata of an image.
pub(crate) fn create(path: &Path, image: &File, content: Content) -> io::Result<File> {
    let size = Bytes(image.metadata()?.len());
    let length = length_for(size);
    let sectors = u32::try_from(length / SECTOR_BYTES).map_err(io::Error::other)?;

    // A device whose size differs from the one here marks all blocks. The identifier's lowest bit is the role.
    let (known_sectors, identifier) = match content {
        Content::Blank(mirror) | Content::New(mirror) => (size.0 / u64::from(BLOCK_BYTES) * 8, mirror.0 << 1),
        Content::Unknown => (0, JUST_CREATED),
    };
    let is_new = matches!(content, Content::New(_));
    let mut flags = if is_new { ACTIVITY_LOG_IS_CLEAN | UP_TO_DATE } else { ACTIVITY_LOG_IS_CLEAN };
    if is_new && has_data_in_tail(image, known_sectors * SECTOR_BYTES)? {
        flags |= ALL_BLOCKS_DIFFER;
    }
    let mut head = [known_sectors.to_be_bytes(), identifier.to_be_bytes()].concat();
    head.resize(FIELDS_AT, 0);
    let log_extents = 0;
    for field in
        [flags, MAGIC, sectors, ACTIVITY_LOG_AT, log_extents, BITMAP_AT, BLOCK_BYTES, PEER_REQUEST_BYTES_MAX]
    {
        head.extend(field.to_be_bytes());
    }
    if is_new {
        let bitmap_at = usize::try_from(u64::from(BITMAP_AT) * SECTOR_BYTES).map_err(io::Error::other)?;
        head.resize(bitmap_at, 0);
        head.extend(allocated_blocks(image)?);
    }

    // The loop device of an earlier resource may still have the old file.
    files::remove(path)?;
    let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
    file.write_all(&head)?;
    fill(&mut file, length)?;
    files::sync(path.parent().unwrap_or(path))?;
    Ok(file)
}

/// Opens the metadata of a secondary that was stopped in order. The kernel accepts it only once its activity log is declared clean,
/// which `drbdmeta apply-al` does too. A secondary's log is empty.
pub(crate) fn reopen(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut flags = [0; 4];
    file.read_exact_at(&mut flags, FIELDS_AT as u64)?;
    let flags = u32::from_be_bytes(flags);
    if flags & WAS_PRIMARY != 0 {
        return Err(io::Error::other("its metadata is that of a primary"));
    }
    let fields = [(flags | ACTIVITY_LOG_IS_CLEAN).to_be_bytes(), MAGIC.to_be_bytes()].concat();
    file.write_all_at(&fields, FIELDS_AT as u64)?;
    Ok(file)
}

/// Makes room for the bitmap of a larger image.
pub(crate) fn enlarge(path: &Path, image: Bytes) -> io::Result<()> {
    fill(&mut File::options().write(true).open(path)?, length_for(image))
}

/// Returns true if the device of this metadata has taken writes that its peer's disk didn't. A secondary does when the primary's
/// disk fails (`after_state_ch` in drivers/block/drbd/drbd_state.c).
pub(crate) fn is_ahead(path: &Path) -> io::Result<bool> {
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

fn length_for(image: Bytes) -> u64 {
    let bitmap = image.0.div_ceil(u64::from(BLOCK_BYTES) * 8);
    bitmap.next_multiple_of(SIZE_UNIT) + SIZE_UNIT
}

/// Appends real zeros, because a full disk must not fail a later write.
fn fill(file: &mut File, length: u64) -> io::Result<()> {
    let present = file.seek(io::SeekFrom::End(0))?;
    io::copy(&mut io::repeat(0).take(length.saturating_sub(present)), file)?;
    file.sync_all()
}

fn has_data_in_tail(image: &File, end: u64) -> io::Result<bool> {
    let start = end.saturating_sub(UNMARKABLE_TAIL_BYTES);
    let length = usize::try_from(end - start).map_err(io::Error::other)?;
    // The image is open for direct I/O, which needs an aligned buffer.
    let mut buffer = vec![0_u8; length + BLOCK_BYTES as usize];
    let offset = buffer.as_ptr().align_offset(BLOCK_BYTES as usize);
    let tail = buffer.get_mut(offset..offset + length).ok_or(io::ErrorKind::InvalidInput)?;
    image.read_exact_at(tail, start)?;
    Ok(tail.iter().any(|byte| *byte != 0))
}

/// Returns a bitmap of the blocks that may differ from zeros, the lowest bit first. Space that is only reserved counts as a hole, and
/// a file system that can't tell calls everything data (lseek(2)).
fn allocated_blocks(image: &File) -> io::Result<Vec<u8>> {
    image.sync_all()?;
    let block = u64::from(BLOCK_BYTES);
    let blocks = image.metadata()?.len() / block;
    let mut bitmap = vec![0; usize::try_from(blocks.div_ceil(8)).map_err(io::Error::other)?];

    let mut position = 0;
    loop {
        let start = match rustix::fs::seek(image, SeekFrom::Data(position)) {
            Err(Errno::NXIO) => return Ok(bitmap),
            start => start?,
        };
        position = rustix::fs::seek(image, SeekFrom::Hole(start))?;
        for number in start / block..position.div_ceil(block).min(blocks) {
            if let Some(byte) = usize::try_from(number / 8).ok().and_then(|index| bitmap.get_mut(index)) {
                *byte |= 1 << (number % 8);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmap_of_a_new_image_has_each_written_block() {
        let image = tempfile::tempfile().unwrap();
        image.set_len(64 << 20).unwrap();
        for position in [1024, 9 * 4096 + 4095, (64 << 20) - 1] {
            image.write_all_at(&[1], position).unwrap();
        }

        let bitmap = allocated_blocks(&image).unwrap();
        assert_eq!([bitmap[0] & 1, bitmap[1] & 2, bitmap[2047] & 128], [1, 2, 128]);
        assert_eq!(bitmap[1024], 0, "a hole isn't copied");
    }

    #[test]
    fn data_in_the_last_64_blocks_marks_all_blocks() {
        let directory = tempfile::tempdir().unwrap();
        for (before_end, marks_all) in [(1, true), (64 * 4096, true), (64 * 4096 + 1, false)] {
            let image = tempfile::tempfile().unwrap();
            image.set_len(64 << 20).unwrap();
            image.write_all_at(&[1], (64 << 20) - before_end).unwrap();

            let metadata = create(&directory.path().join("drbd"), &image, Content::New(MirrorId(1))).unwrap();
            let mut flags = [0; 4];
            metadata.read_exact_at(&mut flags, FIELDS_AT as u64).unwrap();
            assert_eq!(u32::from_be_bytes(flags) & ALL_BLOCKS_DIFFER != 0, marks_all, "{before_end}");
        }
    }
}
