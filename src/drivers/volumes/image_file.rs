//! Creates the file of an image, reserves its space, and reads its superblock. Nothing here mounts it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_storage::volumes::{VolumeError, system};
use mill_drivers_system::{files, host};
use mill_model::Bytes;
use mill_model::volume::reservable;
use rustix::fs::{FallocateFlags, IFlags};
use rustix::io::Errno;

use super::block::has_large_sectors;

/// The largest sector of a disk. A mirrored file system must have blocks of at least its disk's sectors.
pub(super) const LARGE_BLOCK_BYTES: u64 = 4096;

/// Returns the path of the image that is mounted at a directory.
pub(super) fn path(point: &Path) -> PathBuf {
    point.with_extension("img")
}

/// Takes back the room that was given away: a loop device turns `fstrim` and the zeroing of inode tables into holes.
pub(super) fn fill_holes(path: &Path) -> Result<(), VolumeError> {
    match std::fs::metadata(path) {
        Ok(file) if files::disk_bytes(&file) < file.len() => reserve(path, Bytes(file.len())),
        _ => Ok(()),
    }
}

/// Returns true if its file system can't be mounted through a device with direct I/O.
pub(super) fn has_too_small_blocks(path: &Path) -> bool {
    has_large_sectors(path)
        && file_system_size(path).is_ok_and(|(size, block)| size.0 > 0 && block < LARGE_BLOCK_BYTES)
}

/// Returns true if a file is shorter than its file system. Growth would pad it with zeros. An image that has none yet isn't short.
pub(super) fn is_truncated(path: &Path) -> io::Result<bool> {
    match file_system_size(path) {
        Ok((size, _)) => Ok(path.metadata()?.len() < size.0),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the size of the ext4 in a file, and that of its blocks (`struct ext4_super_block` in fs/ext4/ext4.h).
pub(super) fn file_system_size(path: &Path) -> io::Result<(Bytes, u64)> {
    const SUPERBLOCK_AT: u64 = 1024;
    const BLOCKS_LOW_AT: u64 = 0x4;
    const BLOCK_SHIFT_AT: u64 = 0x18;
    const BLOCKS_HIGH_AT: u64 = 0x150;

    let file = File::open(path)?;
    let field = |offset: u64| {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, SUPERBLOCK_AT + offset).map(|()| u32::from_le_bytes(bytes))
    };
    let block = 1024_u64 << field(BLOCK_SHIFT_AT)?.min(6);
    let blocks = u64::from(field(BLOCKS_HIGH_AT)?) << 32 | u64::from(field(BLOCKS_LOW_AT)?);
    Ok((Bytes(blocks.saturating_mul(block)), block))
}

pub(super) fn create(path: &Path) -> Result<File, VolumeError> {
    let file = File::create(path).map_err(system("create", path))?;
    // btrfs would need new room for each block that is written again. Other file systems refuse the flag.
    let _ = rustix::fs::ioctl_getflags(&file)
        .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW));
    Ok(file)
}

/// Takes room on the node's disk for the whole file, unless too little would stay free.
pub(super) fn reserve(path: &Path, size: Bytes) -> Result<(), VolumeError> {
    let file = File::options().write(true).open(path).map_err(system("open", path))?;
    let held = files::disk_bytes(&file.metadata().map_err(system("look at", path))?);
    let room = host::disk(path).map_or(Bytes(u64::MAX), |disk| reservable(disk.free, disk.size));
    let no_room = VolumeError::NoRoom { size, room: Bytes(room.0.saturating_add(held) >> 20 << 20) };
    if size.0.saturating_sub(held) > room.0 {
        return Err(no_room);
    }
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, size.0) {
        Ok(()) => Ok(()),
        // Some file systems can't: ZFS, and NFS before 4.2.
        Err(Errno::OPNOTSUPP) => file.set_len(size.0).map_err(system("size", path)),
        Err(Errno::NOSPC) => Err(no_room),
        Err(errno) => Err(system("reserve room for", path)(errno.into())),
    }
}

/// Without it a power loss could take the new name away.
pub(super) fn sync_parent(path: &Path) -> Result<(), VolumeError> {
    let parent = path.parent().unwrap_or(path);
    files::sync(parent).map_err(system("write", parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_truncated_only_if_it_is_shorter_than_its_file_system() {
        let image = tempfile::NamedTempFile::new().unwrap();
        let is_truncated_at = |length: u64| {
            image.as_file().set_len(length).unwrap();
            is_truncated(image.path()).unwrap()
        };
        assert!(!is_truncated_at(4 << 20), "a new mirror has only zeros");

        assert!(
            std::process::Command::new("mkfs.ext4").arg("-q").arg(image.path()).status().unwrap().success()
        );
        assert_eq!([8 << 20, 4 << 20, 2 << 20, 0].map(is_truncated_at), [false, false, true, true]);
    }
}
