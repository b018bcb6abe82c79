//! TUN devices: what the kernel routes into one is read from it, and what is written to it the kernel receives.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::fs::OFlags;
use rustix::ioctl::{IntegerSetter, Updater, ioctl};

const DEVICE: &str = "/dev/net/tun";

/// Requests to the TUN driver (linux/if_tun.h): create a device; keep it when no process has it open.
const SET_DEVICE: u32 = 0x4004_54ca;
const SET_PERSISTENT: u32 = 0x4004_54cb;

/// Packets of IP, with nothing before them.
const IP_ALONE: u16 = 0x0001 | 0x1000;

/// `struct ifreq`: a name, and here flags in the room that other questions need.
#[repr(C)]
struct IfReq {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

/// Looks whether devices can be had: neither every kernel nor every container has them.
pub(super) fn look() -> io::Result<()> {
    File::options().read(true).write(true).open(DEVICE).map(drop)
}

/// Makes a device that outlives this process, or takes up one that an earlier process left. It has one user at a time.
#[expect(unsafe_code, reason = "a TUN device can be had by ioctl(2) alone")]
pub(super) fn open(name: &str) -> io::Result<OwnedFd> {
    let mut asked = IfReq { name: [0; 16], flags: IP_ALONE, rest: [0; 22] };
    // The last byte ends the name.
    if name.is_empty() || name.len() >= asked.name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    asked.name.iter_mut().zip(name.bytes()).for_each(|(byte, letter)| *byte = letter);
    let flags = i32::from_ne_bytes(OFlags::NONBLOCK.bits().to_ne_bytes());
    let device = File::options().read(true).write(true).custom_flags(flags).open(DEVICE)?;
    // SAFETY: TUNSETIFF reads a `struct ifreq` and writes the device's name back into it (drivers/net/tun.c); `IfReq` has
    // its 40 bytes and layout, any bytes are valid in it, and it lives until the call returns.
    unsafe { ioctl(&device, Updater::<SET_DEVICE, IfReq>::new(&mut asked))? };
    // SAFETY: TUNSETPERSIST takes a number by value and touches no memory of ours (drivers/net/tun.c).
    unsafe { ioctl(&device, IntegerSetter::<SET_PERSISTENT>::new_usize(1))? };
    Ok(device.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_as_large_as_the_kernels() {
        assert_eq!(size_of::<IfReq>(), size_of::<libc::ifreq>());
    }

    #[test]
    fn a_name_that_no_interface_can_have_is_refused() {
        for name in ["", "a-name-of-16-byte"] {
            assert_eq!(open(name).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }
}
