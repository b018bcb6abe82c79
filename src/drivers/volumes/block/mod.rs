//! Creates loop, device-mapper and DRBD devices with the kernel's own interfaces.
//!
//! # Why
//! The kernel removes a loop or device-mapper device when its last user closes it. `losetup` and `dmsetup` can't create a device in
//! that state, so a daemon that is killed between two commands would leave one behind. They would also start a process while
//! containers are paused.

pub(super) mod drbd;
mod loop_device;
mod mapper;

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

pub(super) use loop_device::LoopDevice;
pub(super) use mapper::{Mapper, OpenDevice, Table};

/// Block devices count in units of this size, whatever their hardware has.
pub(super) const SECTOR_BYTES: u64 = 512;

/// Returns an open device's `MAJOR:MINOR`, by which device-mapper, sysfs and the mount table name it.
pub(super) fn number_of(device: &File) -> io::Result<String> {
    let number = device.metadata()?.rdev();
    Ok(format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number)))
}

pub(super) fn sectors_of(mut device: &File) -> io::Result<u64> {
    Ok(device.seek(SeekFrom::End(0))? / SECTOR_BYTES)
}

/// Returns true if the disk of a path, or of its nearest existing parent, takes no write of 512 bytes. A loop device with direct I/O
/// gets that disk's sector size (`loop_configure` in drivers/block/loop.c).
pub fn has_large_sectors(path: &Path) -> bool {
    let Some(number) = path.ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev()) else {
        return false;
    };
    let device = format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    // A partition has the queue of its disk.
    let read = |queue| std::fs::read_to_string(format!("{device}/{queue}/logical_block_size")).ok();
    let size = ["queue", "../queue"].into_iter().find_map(read);
    size.and_then(|size| size.trim().parse::<u64>().ok()).is_some_and(|size| size > SECTOR_BYTES)
}

/// Runs the program with which the kernel loads modules, and returns its output.
pub(super) fn modprobe(arguments: &[&str]) -> io::Result<String> {
    let program = std::fs::read_to_string("/proc/sys/kernel/modprobe")?;
    let output = Command::new(program.trim()).args(arguments).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
