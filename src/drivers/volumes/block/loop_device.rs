//! Attaches files to loop devices (loop(4)).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::ioctl::{Getter, NoArg, Opcode, Setter, ioctl};

const CONTROL: &str = "/dev/loop-control";

// From linux/loop.h.
const LOOP_GET_STATUS64: Opcode = 0x4C05;
const LOOP_SET_CAPACITY: Opcode = 0x4C07;
const LOOP_CONFIGURE: Opcode = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// Another process may take the free device first. util-linux tries as often.
const ATTACH_ATTEMPTS: usize = 16;

/// An open loop device.
#[derive(Debug)]
pub(crate) struct LoopDevice(File);

/// `struct loop_config`, with its `struct loop_info64` inline. Fields that stay zero are merged.
#[repr(C)]
struct LoopConfig {
    descriptor: i32,
    block_size: u32,
    position_and_size: [u64; 5],
    number_and_encryption: [u32; 3],
    flags: u32,
    file_name: [u8; 64],
    unused: [u64; 22],
}

const _: () = assert!(size_of::<LoopConfig>() == 304);

impl LoopDevice {
    /// Attaches a file that is open for writing. The kernel detaches it when nothing uses the device. `losetup` shows `label`.
    #[expect(unsafe_code, reason = "loop devices are configured by ioctl(2)")]
    pub(crate) fn attach(file: &File, label: &Path) -> io::Result<Self> {
        let mut file_name = [0; 64];
        // The last byte ends the name.
        for (target, byte) in file_name.iter_mut().take(63).zip(label.as_os_str().as_bytes()) {
            *target = *byte;
        }

        for _ in 0..ATTACH_ATTEMPTS {
            let device = Self::open(Path::new(&format!("/dev/loop{}", free_number()?)))?;
            let config = LoopConfig {
                descriptor: file.as_raw_fd(),
                block_size: 0,
                position_and_size: [0; 5],
                number_and_encryption: [0; 3],
                flags: LO_FLAGS_AUTOCLEAR,
                file_name,
                unused: [0; 22],
            };
            // SAFETY: LOOP_CONFIGURE only reads a `struct loop_config` (drivers/block/loop.c), whose size and layout `LoopConfig`
            // has. The descriptor in it is borrowed for the whole call.
            match unsafe { ioctl(&device.0, Setter::<LOOP_CONFIGURE, LoopConfig>::new(config)) } {
                Ok(()) => return Ok(device),
                Err(Errno::BUSY) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::BUSY.into())
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        File::options().read(true).write(true).open(path).map(Self)
    }

    pub(crate) const fn file(&self) -> &File {
        &self.0
    }

    pub(crate) fn path(&self) -> io::Result<PathBuf> {
        let link = std::fs::read_link(self.sysfs()?)?;
        Ok(Path::new("/dev").join(link.file_name().unwrap_or_default()))
    }

    /// Returns true if its I/O bypasses the file's page cache. The kernel does that for a file that was opened with `O_DIRECT`, if
    /// the disk allows it.
    pub(crate) fn is_direct(&self) -> io::Result<bool> {
        Ok(std::fs::read_to_string(self.sysfs()?.join("loop/dio"))?.trim() == "1")
    }

    /// Returns true if the loop device at `path` is attached to this file, and not to one that had its name before.
    #[expect(unsafe_code, reason = "loop devices are queried by ioctl(2)")]
    pub(crate) fn is_attached_to(path: &Path, file: &std::fs::Metadata) -> io::Result<bool> {
        // udev scans a device again after each writer.
        let opened = File::open(path)?;
        // SAFETY: LOOP_GET_STATUS64 writes a whole `struct loop_info64` (drivers/block/loop.c), which has 232 bytes. Any bytes are valid
        // in the array.
        let [device, inode, ..] = unsafe { ioctl(&opened, Getter::<LOOP_GET_STATUS64, [u64; 29]>::new()) }?;
        Ok(device == file.dev() && inode == file.ino())
    }

    fn sysfs(&self) -> io::Result<PathBuf> {
        Ok(Path::new("/sys/dev/block").join(super::number_of(&self.0)?))
    }

    /// Gives the device the present length of its file.
    #[expect(unsafe_code, reason = "loop devices are configured by ioctl(2)")]
    pub(crate) fn update_size(&self) -> io::Result<()> {
        // SAFETY: LOOP_SET_CAPACITY takes no argument, and touches no memory of this process (drivers/block/loop.c).
        Ok(unsafe { ioctl(&self.0, NoArg::<LOOP_SET_CAPACITY>::new()) }?)
    }
}

#[expect(unsafe_code, reason = "loop devices are allocated by ioctl(2)")]
fn free_number() -> io::Result<i32> {
    let control = File::open(CONTROL)?;
    // SAFETY: LOOP_CTL_GET_FREE ignores its argument, and returns its result as a number (drivers/block/loop.c). The descriptor is open.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE, 0) };
    if number < 0 { Err(io::Error::last_os_error()) } else { Ok(number) }
}
