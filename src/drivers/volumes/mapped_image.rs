//! Puts a device-mapper device between an image's loop device and its file system, so that the image can have a snapshot while
//! it is mounted.
//!
//! The device is `linear`, which passes I/O through. While a snapshot exists it is `snapshot-origin`, which first saves each block
//! that is about to be overwritten. A mirror puts its own device below it, and takes that away again, while the image is mounted.
//!
//! # Why
//! - **The device is named after the image's inode.** A container keeps its mount when the node's is gone, and the image may be
//!   renamed meanwhile. The next mount must find the same device, because two mounts of separate devices would ruin the file system.
//! - **Its table changes only under a lock on the device.** If an enlargement put `linear` back, a snapshot would change unnoticed.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::mount::MountFlags;

use super::block::{LoopDevice, Mapper, OpenDevice, Table, number_of, sectors_of};

const LINEAR: &str = "linear";
const ORIGIN: &str = "snapshot-origin";
const SNAPSHOT: &str = "snapshot";
const ERROR: &str = "error";

/// The unit in which overwritten data is saved: 32 KiB. The kernel keeps 32 bytes for each, so 100 GB of changes take 100 MB of memory.
/// With a larger unit, each page that a database writes would copy more.
const CHUNK_SECTORS: u64 = 64;

/// The kernel takes some tens of milliseconds to remove a device. After a second, something else holds the loop device.
const DETACH_CHECKS: usize = 100;
const DETACH_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The open device of an image.
#[derive(Debug)]
pub(super) struct MappedImage {
    mapper: Mapper,
    name: String,
    device: OpenDevice,
}

/// The exclusive right to change the tables of an image's devices.
struct TableLock<'a>(&'a File);

/// Returns true if this machine can have such devices.
pub(super) fn is_supported() -> bool {
    Mapper::open().is_ok()
}

/// Lets the kernel remove an image's devices once nothing uses them. A daemon that was killed while it created one hasn't done that.
pub(super) fn release(image: &Path) -> io::Result<()> {
    let (Ok(mapper), Ok(name)) = (Mapper::open(), name_of(image)) else { return Ok(()) };
    mapper.remove_when_unused(&snapshot_name(&name))?;
    mapper.remove_when_unused(&name)
}

/// Returns true if the snapshot of the device with this name still has the data of its instant.
pub fn is_snapshot_intact(name: &str) -> io::Result<bool> {
    let mapper = Mapper::open()?;
    // It is `USED/TOTAL METADATA`, or a word such as `Invalid` (Documentation/admin-guide/device-mapper/snapshot.rst).
    let has_counts = mapper.status(&snapshot_name(name))?.contains('/');
    Ok(has_counts && mapper.table(name)?.target == ORIGIN)
}

impl MappedImage {
    /// The image must not be attached to a loop device yet.
    pub(super) fn create(image: &Path) -> io::Result<Self> {
        Self::create_on(image, attach(image)?.file())
    }

    /// `backing` is an open device with the image's content.
    pub(super) fn create_on(image: &Path, backing: &File) -> io::Result<Self> {
        let mapper = Mapper::open()?;
        let name = name_of(image)?;
        let device = mapper.create(&name, &table_of(LINEAR, &number_of(backing)?, sectors_of(backing)?))?;
        Ok(Self { mapper, name, device })
    }

    /// Returns `None` if the image has no such device.
    pub(super) fn find(image: &Path) -> io::Result<Option<Self>> {
        let Ok(mapper) = Mapper::open() else { return Ok(None) };
        let name = name_of(image)?;
        Ok(mapper.open_device(&name)?.map(|device| Self { mapper, name, device }))
    }

    /// Returns the device that lies on the one at `backing`.
    pub(super) fn find_above(backing: &Path) -> io::Result<Option<Self>> {
        let holders =
            Path::new("/sys/class/block").join(backing.file_name().unwrap_or_default()).join("holders");
        for holder in std::fs::read_dir(holders)? {
            let Ok(name) = std::fs::read_to_string(holder?.path().join("dm/name")) else { continue };
            let name = name.trim();
            if !name.ends_with(SNAPSHOT) {
                let mapper = Mapper::open()?;
                return Ok(mapper.open_device(name)?.map(|device| Self {
                    mapper,
                    name: name.to_owned(),
                    device,
                }));
            }
        }
        Ok(None)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns its `MAJOR:MINOR`.
    pub(super) fn number(&self) -> io::Result<String> {
        number_of(&self.device.file)
    }

    /// Sends its I/O to another open device with the same content. Fails with [`io::ErrorKind::ResourceBusy`] while a snapshot is in use.
    pub(super) fn move_to(&self, backing: &File) -> io::Result<()> {
        let lock = self.lock()?;
        self.reset(&lock)?;
        self.mapper.replace_table(&self.name, &table_of(LINEAR, &number_of(backing)?, sectors_of(backing)?))
    }

    /// Fails all further I/O, also that of a snapshot, and lets go of the backing device. A process that still has the file system
    /// mounted then keeps neither that device nor the name.
    pub(super) fn cut_off(self) -> io::Result<()> {
        let _lock = self.lock()?;
        for name in [snapshot_name(&self.name), self.name.clone()] {
            let Some(device) = self.mapper.open_device(&name)? else { continue };
            let sectors = self.mapper.table(&name)?.sectors;
            self.mapper.replace_table(
                &name,
                &Table { sectors, target: ERROR.to_owned(), parameters: String::new() },
            )?;
            self.mapper.remove_when_unused(&name)?;
            self.mapper
                .rename(&name, &format!("mill-failed-{}", number_of(&device.file)?.replace(':', "-")))?;
        }
        Ok(())
    }

    /// After an error the kernel stops writing, so that the damage doesn't spread.
    pub(super) fn mount(&self, point: &Path) -> io::Result<()> {
        let flags = MountFlags::NODEV | MountFlags::NOSUID;
        Ok(rustix::mount::mount(&self.device.path, point, "ext4", flags, c"errors=remount-ro")?)
    }

    /// Closes the device, and returns when the image is detached. The kernel would do that a moment later, too late for a caller that
    /// needs the image or its space. Fails with [`io::ErrorKind::ResourceBusy`] if the device has other users.
    pub(super) fn remove(self) -> io::Result<()> {
        let (backing, sysfs) = open_backing(&self.mapper.table(&self.name)?)?;
        drop(self.device);
        self.mapper.remove(&self.name)?;

        let holders = sysfs.join("holders");
        for _ in 0..DETACH_CHECKS {
            if std::fs::read_dir(&holders)?.next().is_none() {
                break;
            }
            std::thread::sleep(DETACH_CHECK_INTERVAL);
        }
        // As the last user, this detaches the image before it returns.
        drop(backing);
        Ok(())
    }

    /// Gives the device the present length of the image.
    pub(super) fn update_size(&self) -> io::Result<()> {
        let _lock = self.lock()?;
        let table = self.mapper.table(&self.name)?;
        let (backing, _) = open_backing(&table)?;
        backing.update_size()?;
        self.mapper.replace_table(&self.name, &Table { sectors: sectors_of(backing.file())?, ..table })
    }

    /// Gives the device the present size of the one below it.
    pub(super) fn take_size_of(&self, backing: &File) -> io::Result<()> {
        let _lock = self.lock()?;
        let table = self.mapper.table(&self.name)?;
        self.mapper.replace_table(&self.name, &Table { sectors: sectors_of(backing)?, ..table })
    }

    /// Creates the device of a snapshot, which saves overwritten data in `changes`. It shows the live data, and must not be read,
    /// until [`Self::take_snapshot`]. Fails with [`io::ErrorKind::ResourceBusy`] while an earlier snapshot is in use.
    pub(super) fn create_snapshot(&self, changes: &LoopDevice) -> io::Result<OpenDevice> {
        let lock = self.lock()?;
        let origin = self.reset(&lock)?;
        // `N` keeps the index of saved chunks in memory, so writes to the origin wait for no flush.
        let parameters =
            format!("{} {} N {CHUNK_SECTORS}", backing_number(&origin), number_of(changes.file())?);
        let table = Table { sectors: origin.sectors, target: SNAPSHOT.to_owned(), parameters };
        self.mapper.create(&snapshot_name(&self.name), &table)
    }

    /// Fixes the content of the snapshot. Writes wait while the file system's cached changes go to the image.
    pub(super) fn take_snapshot(&self) -> io::Result<()> {
        let _lock = self.lock()?;
        let table = self.mapper.table(&self.name)?;
        self.mapper.replace_table_frozen(&self.name, &table_of(ORIGIN, backing_number(&table), table.sectors))
    }

    /// Removes the snapshot, if there is one. Fails with [`io::ErrorKind::ResourceBusy`] while it is in use.
    pub(super) fn remove_snapshot(&self) -> io::Result<()> {
        self.reset(&self.lock()?).map(drop)
    }

    /// Leaves the device `linear` and without a snapshot, and returns its table.
    fn reset(&self, _: &TableLock<'_>) -> io::Result<Table> {
        self.mapper.remove(&snapshot_name(&self.name))?;
        let table = self.mapper.table(&self.name)?;
        let linear = table_of(LINEAR, backing_number(&table), table.sectors);
        if table != linear {
            self.mapper.replace_table(&self.name, &linear)?;
        }
        Ok(linear)
    }

    fn lock(&self) -> io::Result<TableLock<'_>> {
        self.device.file.lock()?;
        Ok(TableLock(&self.device.file))
    }
}

impl Drop for TableLock<'_> {
    fn drop(&mut self) {
        // Closing the device unlocks it too.
        let _ = self.0.unlock();
    }
}

/// Attaches an image to a loop device.
pub(super) fn attach(image: &Path) -> io::Result<LoopDevice> {
    LoopDevice::attach(&File::options().read(true).write(true).open(image)?, image)
}

/// Opens the loop device of a table. Also returns its directory in sysfs.
fn open_backing(table: &Table) -> io::Result<(LoopDevice, PathBuf)> {
    let sysfs = Path::new("/sys/dev/block").join(backing_number(table));
    let link = std::fs::read_link(&sysfs)?;
    let device = LoopDevice::open(&Path::new("/dev").join(link.file_name().unwrap_or_default()))?;
    Ok((device, sysfs))
}

fn name_of(image: &Path) -> io::Result<String> {
    let metadata = image.metadata()?;
    Ok(format!("mill-{:x}-{}", metadata.dev(), metadata.ino()))
}

fn snapshot_name(name: &str) -> String {
    format!("{name}-snapshot")
}

fn table_of(target: &str, backing_number: &str, sectors: u64) -> Table {
    let offset = if target == LINEAR { " 0" } else { "" };
    Table { sectors, target: target.to_owned(), parameters: format!("{backing_number}{offset}") }
}

/// Both targets have their device as the first parameter.
fn backing_number(table: &Table) -> &str {
    table.parameters.split(' ').next().unwrap_or_default()
}
