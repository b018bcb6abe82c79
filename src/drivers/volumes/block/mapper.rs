//! Controls device-mapper devices that have one target (linux/dm-ioctl.h).

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::mem::offset_of;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::ioctl::opcode::read_write;
use rustix::ioctl::{Opcode, Updater, ioctl};

/// Opening it loads the kernel's module.
const CONTROL: &str = "/dev/mapper/control";

const DM_DEV_CREATE: Opcode = read_write::<Header>(0xfd, 3);
const DM_DEV_REMOVE: Opcode = read_write::<Header>(0xfd, 4);
const DM_DEV_RENAME: Opcode = read_write::<Header>(0xfd, 5);
/// Without `DM_SUSPEND_FLAG` it resumes.
const DM_DEV_SUSPEND: Opcode = read_write::<Header>(0xfd, 6);
const DM_DEV_STATUS: Opcode = read_write::<Header>(0xfd, 7);
const DM_TABLE_LOAD: Opcode = read_write::<Header>(0xfd, 9);
const DM_TABLE_STATUS: Opcode = read_write::<Header>(0xfd, 12);

const DM_SUSPEND_FLAG: u32 = 1 << 1;
const DM_STATUS_TABLE_FLAG: u32 = 1 << 4;
const DM_SKIP_LOCKFS_FLAG: u32 = 1 << 10;
const DM_DEFERRED_REMOVE: u32 = 1 << 17;

/// Tells udev's rules not to read the device, and to make no links by its file system's UUID, which a snapshot shares with its
/// origin. These are `DM_UDEV_PRIMARY_SOURCE_FLAG` and the flags that disable the subsystem, disk and other rules (libdevmapper.h).
const UDEV_COOKIE: u32 = (0x40 | 0x02 | 0x04 | 0x08) << 16;

/// A signal can interrupt the kernel's wait for running I/O. The device then keeps its table.
const SWITCH_ATTEMPTS: usize = 3;

/// The kernel's device-mapper.
#[derive(Debug)]
pub(crate) struct Mapper(File);

/// The mapping of a whole device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) sectors: u64,
    /// Such as `linear`.
    pub(crate) target: String,
    pub(crate) parameters: String,
}

/// An open device. It isn't removed while this value lives.
#[derive(Debug)]
pub(crate) struct OpenDevice {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

/// `struct dm_ioctl`.
#[repr(C)]
struct Header {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    event_number: u32,
    padding: u32,
    device: u64,
    name: [u8; 128],
    uuid: [u8; 136],
}

/// A header, one `struct dm_target_spec`, and that target's parameters or status.
#[repr(C)]
struct Request {
    header: Header,
    first_sector: u64,
    sectors: u64,
    status: i32,
    next: u32,
    target: [u8; 16],
    parameters: [u8; 160],
}

const _: () = assert!(size_of::<Header>() == 312 && offset_of!(Request, parameters) == 352);

impl Mapper {
    /// Fails if the kernel has no device-mapper, or if this machine is a container without access to it.
    pub(crate) fn open() -> io::Result<Self> {
        File::options().read(true).write(true).open(CONTROL).map(Self)
    }

    /// Creates a device that the kernel removes when its last user closes it.
    pub(crate) fn create(&self, name: &str, table: &Table) -> io::Result<OpenDevice> {
        self.call::<DM_DEV_CREATE>(Request::new(name, 0)?)?;
        let opened = self.switch(name, table, 0).and_then(|()| self.open_device(name));
        // After a failure this removes it at once.
        self.remove_when_unused(name)?;
        opened?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns `None` if there is no such device.
    pub(crate) fn open_device(&self, name: &str) -> io::Result<Option<OpenDevice>> {
        let Some(number) = self.device_number(name)? else { return Ok(None) };
        let path = PathBuf::from(format!("/dev/dm-{}", rustix::fs::minor(number)));
        let file = File::open(&path)?;
        // Its number may have gone to another device before it was open.
        let is_same = self.device_number(name)? == Some(file.metadata()?.rdev());
        Ok(is_same.then_some(OpenDevice { path, file }))
    }

    /// Replaces a device's table. Running I/O ends first, and new I/O waits.
    pub(crate) fn replace_table(&self, name: &str, table: &Table) -> io::Result<()> {
        self.switch(name, table, DM_SKIP_LOCKFS_FLAG)
    }

    /// As [`Self::replace_table`], at an instant at which the mounted file system is frozen and completely on the device.
    pub(crate) fn replace_table_frozen(&self, name: &str, table: &Table) -> io::Result<()> {
        self.switch(name, table, 0)
    }

    pub(crate) fn rename(&self, name: &str, new_name: &str) -> io::Result<()> {
        let mut request = Request::new(name, 0)?;
        request.header.data_start =
            u32::try_from(offset_of!(Request, parameters)).map_err(io::Error::other)?;
        request.parameters = field(new_name)?;
        self.call::<DM_DEV_RENAME>(request).map(drop)
    }

    pub(crate) fn table(&self, name: &str) -> io::Result<Table> {
        let answer = self.call::<DM_TABLE_STATUS>(Request::new(name, DM_STATUS_TABLE_FLAG)?)?;
        Ok(Table {
            sectors: answer.sectors,
            target: text(&answer.target),
            parameters: text(&answer.parameters),
        })
    }

    /// Returns the status line of a device's target.
    pub(crate) fn status(&self, name: &str) -> io::Result<String> {
        Ok(text(&self.call::<DM_TABLE_STATUS>(Request::new(name, 0)?)?.parameters))
    }

    /// Succeeds if there is no such device, and fails with [`io::ErrorKind::ResourceBusy`] if it is open.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        unless_absent(self.call::<DM_DEV_REMOVE>(Request::new(name, 0)?)).map(drop)
    }

    /// Removes a device now, or when its last user closes it. Succeeds if there is none.
    pub(crate) fn remove_when_unused(&self, name: &str) -> io::Result<()> {
        unless_absent(self.call::<DM_DEV_REMOVE>(Request::new(name, DM_DEFERRED_REMOVE)?)).map(drop)
    }

    pub(crate) fn device_number(&self, name: &str) -> io::Result<Option<u64>> {
        let answer = unless_absent(self.call::<DM_DEV_STATUS>(Request::new(name, 0)?))?;
        Ok(answer.map(|answer| answer.header.device))
    }

    /// Resuming a running device that has a loaded table suspends it, switches the table and resumes it in one system call (`do_resume`
    /// in drivers/md/dm-ioctl.c). So a process that is killed can't leave the device suspended.
    fn switch(&self, name: &str, table: &Table, flags: u32) -> io::Result<()> {
        let mut attempts = 1;
        loop {
            self.call::<DM_TABLE_LOAD>(Request::new(name, 0)?.with_table(table)?)?;
            let Err(error) = self.call::<DM_DEV_SUSPEND>(Request::new(name, flags)?) else { return Ok(()) };

            // If the kernel has suspended it and then refused the table, the old one must serve again.
            if self.call::<DM_DEV_STATUS>(Request::new(name, 0)?)?.header.flags & DM_SUSPEND_FLAG != 0 {
                self.call::<DM_DEV_SUSPEND>(Request::new(name, flags)?)?;
            }
            if attempts == SWITCH_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
        }
    }

    #[expect(unsafe_code, reason = "device-mapper is controlled by ioctl(2)")]
    fn call<const COMMAND: Opcode>(&self, mut request: Request) -> io::Result<Request> {
        // SAFETY: Each command reads and writes at most `data_size` bytes at the pointer (`ctl_ioctl` in drivers/md/dm-ioctl.c), and
        // `Request::new` sets that to the size of `Request`. It has no padding, and any bytes are valid in it.
        unsafe { ioctl(&self.0, Updater::<COMMAND, Request>::new(&mut request))? };
        Ok(request)
    }
}

impl Request {
    fn new(name: &str, flags: u32) -> io::Result<Self> {
        let header = Header {
            version: [4, 0, 0],
            data_size: u32::try_from(size_of::<Self>()).map_err(io::Error::other)?,
            data_start: u32::try_from(size_of::<Header>()).map_err(io::Error::other)?,
            target_count: 0,
            open_count: 0,
            flags,
            event_number: UDEV_COOKIE,
            padding: 0,
            device: 0,
            name: field(name)?,
            uuid: [0; 136],
        };
        Ok(Self {
            header,
            first_sector: 0,
            sectors: 0,
            status: 0,
            next: 0,
            target: [0; 16],
            parameters: [0; 160],
        })
    }

    fn with_table(mut self, table: &Table) -> io::Result<Self> {
        self.header.target_count = 1;
        self.sectors = table.sectors;
        self.target = field(&table.target)?;
        self.parameters = field(&table.parameters)?;
        Ok(self)
    }
}

/// Returns text as a C string of a fixed size.
fn field<const LENGTH: usize>(text: &str) -> io::Result<[u8; LENGTH]> {
    if text.len() >= LENGTH {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok(std::array::from_fn(|index| text.as_bytes().get(index).copied().unwrap_or(0)))
}

fn text(field: &[u8]) -> String {
    CStr::from_bytes_until_nul(field).unwrap_or_default().to_string_lossy().into_owned()
}

fn unless_absent(answer: io::Result<Request>) -> io::Result<Option<Request>> {
    match answer {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => Ok(None),
        other => other.map(Some),
    }
}
