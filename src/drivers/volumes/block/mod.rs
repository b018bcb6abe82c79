//! Creates loop and device-mapper devices with the kernel's ioctls.
//!
//! # Why
//! The kernel removes each of these devices when its last user closes it. `losetup` and `dmsetup` can't create a device in that
//! state, so a daemon that is killed between two commands would leave one behind. They would also start a process while containers
//! are paused.

mod loop_device;
mod mapper;

pub(super) use loop_device::LoopDevice;
pub(super) use mapper::{Mapper, OpenDevice, Table};

/// Block devices count in units of this size, whatever their hardware has.
pub(super) const SECTOR_BYTES: u64 = 512;
