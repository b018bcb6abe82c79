//! Keeps a file system's flushes out of DRBD, and sends them straight to the image.
//!
//! # Why
//! DRBD 8.4 never completes a flush that its own disk finishes while I/O is frozen. It holds that request back like any other
//! (`mod_rq_state` in drivers/block/drbd/drbd_req.c), but releases only those of its transfer log, which has no flushes
//! (`drbd_send_and_submit`). A primary that loses its peer during an `fsync` would hang until it reboots.
//!
//! A flush covers only completed writes, which the peer has already. The target `delay` is the one that takes a separate device for
//! flushes. Its delays are zero here.

use std::fs::File;
use std::io;
use std::path::Path;

use super::super::block::{self, LoopDevice, Mapper, OpenDevice, Table, drbd, number_of, sectors_of};
use super::super::mapped_image;

/// The device-mapper device on a primary's DRBD device, whether or not it exists. The kernel removes it after its last user.
#[derive(Debug)]
pub(super) struct FlushBypass {
    name: String,
}

impl FlushBypass {
    pub(super) fn is_supported() -> bool {
        Path::new("/sys/module/dm_delay").exists() || block::modprobe(&["--dry-run", "dm-delay"]).is_ok()
    }

    pub(super) fn of(resource: &str) -> Self {
        Self { name: format!("{resource}-flush") }
    }

    pub(super) fn find(&self) -> io::Result<Option<OpenDevice>> {
        Mapper::open()?.open_device(&self.name)
    }

    pub(super) fn open(&self, minor: u32, image: &Path) -> io::Result<OpenDevice> {
        let mapper = Mapper::open()?;
        // A daemon that was killed may have left one without a table.
        mapper.remove_when_unused(&self.name)?;
        if let Some(device) = mapper.open_device(&self.name)? {
            return Ok(device);
        }

        let local = mapped_image::attach(image)?;
        mapper.create(&self.name, &table(minor, &local)?)
    }

    /// Returns a number that changes when a waiting request ends. `None` if none waits. It needs nothing of the disk.
    pub(super) fn waiting_io(&self) -> Option<u64> {
        let number = Mapper::open().ok()?.device_number(&self.name).ok()??;
        let read = |name| {
            std::fs::read_to_string(format!("/sys/block/dm-{}/{name}", rustix::fs::minor(number))).ok()
        };
        time_of_waiting(&read("inflight")?, &read("stat")?)
    }

    /// Gives the device, if there is one, the present size of DRBD's.
    pub(super) fn update_size(&self, minor: u32, image: &Path) -> io::Result<()> {
        let Some(_open) = self.find()? else { return Ok(()) };
        let local = mapped_image::attach(image)?;
        Mapper::open()?.replace_table(&self.name, &table(minor, &local)?)
    }

    /// Fails with [`io::ErrorKind::ResourceBusy`] while it is in use.
    pub(super) fn remove(&self) -> io::Result<()> {
        Mapper::open()?.remove(&self.name)
    }
}

/// DRBD has its own loop device exclusively, so `local` is another. A flush of any loop device syncs the whole file.
fn table(minor: u32, local: &LoopDevice) -> io::Result<Table> {
    let replicated = File::open(drbd::device_path(minor))?;
    let data = number_of(&replicated)?;
    let flushes = number_of(local.file())?;
    // The device, offset and delay for reads, writes and flushes (Documentation/admin-guide/device-mapper/delay.rst).
    let parameters = format!("{data} 0 0 {data} 0 0 {flushes} 0 0");
    Ok(Table { sectors: sectors_of(&replicated)?, target: "delay".to_owned(), parameters })
}

/// Returns the total time of the ended writes if one is in flight, and else that of the reads (Documentation/block/stat.rst). Before
/// Linux 6.3, the other counters of such a device go up when a request begins.
fn time_of_waiting(in_flight: &str, statistics: &str) -> Option<u64> {
    const READ_TIME: usize = 3;
    const WRITE_TIME: usize = 7;

    let (reads, writes) = in_flight.trim().split_once(' ')?;
    let field = match (reads, writes.trim()) {
        ("0", "0") => return None,
        (_, "0") => READ_TIME,
        _ => WRITE_TIME,
    };
    statistics.split_whitespace().nth(field)?.parse().ok()
}
