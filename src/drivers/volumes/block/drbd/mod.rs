//! Controls the kernel's DRBD 8.4 by its generic netlink family (linux/drbd_genl.h). Each resource has one device.
//!
//! # Why
//! `drbdsetup` would be one more package on each node, and would show a connection's secret in its arguments. A child process can also
//! outlive a killed daemon, and change a device after the next daemon has looked at it.

mod fence_thread;
pub(crate) mod metadata;
mod status;
mod version;

use std::ffi::CString;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use mill_model::Bytes;
use rustix::io::Errno;
use rustix::net::netlink::GENERIC;

pub(crate) use status::Resource;

use mill_drivers_system::netlink::{ACKNOWLEDGED, DUMP, Request, attribute, generic};

use super::{SECTOR_BYTES, modprobe};

/// The names of Mill's resources begin with it.
pub(crate) const PREFIX: &str = "mill-";

/// The kernel runs this program for events such as a lost peer. An answer without meaning leaves the I/O frozen
/// (`conn_try_outdate_peer` in drivers/block/drbd/drbd_nl.c), which is all that Mill needs.
const HELPER: &str = "/bin/true";
const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";

const GET_STATUS: u8 = 2;
const NEW_MINOR: u8 = 5;
const NEW_RESOURCE: u8 = 7;
const CONNECT: u8 = 10;
const DISCONNECT: u8 = 11;
const ATTACH: u8 = 12;
const RESIZE: u8 = 13;
const PRIMARY: u8 = 14;
const SECONDARY: u8 = 15;
const START_VERIFY: u8 = 17;
const DETACH: u8 = 18;
const RESUME_IO: u8 = 24;
const DOWN: u8 = 27;

/// Groups of attributes.
const REPLY: u16 = 1;
const CONTEXT: u16 = 2;
const DISK: u16 = 3;
const NET: u16 = 5;
const ROLE: u16 = 6;
const RESIZE_OPTIONS: u16 = 7;
const STATE: u16 = 8;
const VERIFY_OPTIONS: u16 = 9;
const DISCONNECT_OPTIONS: u16 = 12;
const DETACH_OPTIONS: u16 = 13;

/// The only attribute of [`REPLY`], and that of the groups of options.
const TEXT: u16 = 1;
const FORCE: u16 = 1;

/// Attributes of [`VERIFY_OPTIONS`].
const FIRST_SECTOR: u16 = 1;
const STOP_SECTOR: u16 = 2;

/// An attribute of [`RESIZE_OPTIONS`].
const ASSUME_CLEAN: u16 = 3;

/// Attributes of [`CONTEXT`].
const VOLUME: u16 = 1;
const RESOURCE_NAME: u16 = 2;
const OWN_ADDRESS: u16 = 3;
const PEER_ADDRESS: u16 = 4;

/// Attributes of [`DISK`].
const BACKING_DEVICE: u16 = 1;
const METADATA_DEVICE: u16 = 2;
const METADATA_INDEX: u16 = 3;
const ACTIVITY_LOG: u16 = 23;

/// `DRBD_MD_INDEX_FLEX_EXT`: the metadata has a device of its own, so the image stays plain ext4.
const EXTERNAL: i32 = -2;

const DISK_SETTINGS: [(u16, u32); 8] = [
    // on-io-error detach
    (6, 2),
    // fencing resource-and-stonith: a primary that loses a complete peer freezes its I/O.
    (7, 2),
    // resync-rate, in KiB/s: the rate at which a copy begins
    (8, 100 << 10),
    // c-plan-ahead, in tenths of a second. With the default, a copy gains only 10 MiB/s in each second (`drbd_rs_controller`).
    (11, 5),
    // c-delay-target, in tenths of a second, and no c-fill-target: so much of a copy is on its way. A fixed amount would slow a
    // fast copy down, or keep the application's writes waiting on a slow link.
    (12, 2),
    (13, 0),
    // c-max-rate, in KiB/s
    (14, 400 << 10),
    // c-min-rate, in KiB/s: the rate while the volume is busy. The default would take days.
    (15, 40 << 10),
];

/// Attributes of [`NET`].
const SECRET: u16 = 1;
const SECRET_ALGORITHM: u16 = 2;
const VERIFY_ALGORITHM: u16 = 4;
const CHECKSUM_ALGORITHM: u16 = 5;

/// A silent peer counts as lost after at most 4 s, and one whose disk hangs after 9 s.
const NET_SETTINGS: [(u16, u32); 7] = [
    // protocol C: a write is complete when both disks have it.
    (6, 3),
    // connect-int, in seconds
    (7, 4),
    // timeout, in tenths of a second
    (8, 30),
    // ping-int, in seconds
    (9, 2),
    // ping-timeout, in tenths of a second
    (10, 20),
    // ko-count: timeouts in a row for one request
    (13, 3),
    // max-buffers, in pages. A copy asks for half as many in each tenth of a second (`drbd_rs_number_requests`), so the default
    // limits it to 40 MiB/s. This allows c-max-rate, and takes at most 80 MiB while the receiving disk is behind.
    (14, 20_480),
];

/// Replies other than this and the positive results of state changes are errors (linux/drbd.h).
const NO_ERROR: i32 = 101;
const STATE_CHANGED: std::ops::RangeInclusive<i32> = 1..=4;

/// In place of a minor number.
const NO_DEVICE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Drbd {
    family: u16,
}

impl Drbd {
    /// Returns `None` if the module isn't loaded.
    pub(crate) fn find() -> io::Result<Option<Self>> {
        if !Path::new(HELPER_PARAMETER).exists() {
            return Ok(None);
        }
        version::check_loaded()?;
        match generic::family(c"drbd") {
            Ok(family) => Ok(Some(Self { family })),
            Err(Errno::NOENT) => Err(io::Error::other("DRBD isn't available in a network namespace")),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns true if [`Self::load`] would find the module. It loads nothing.
    pub(crate) fn is_available() -> bool {
        Self::find().is_ok_and(|found| found.is_some() || version::check_installed().is_ok())
    }

    /// Loads the module, and sets its helper.
    pub(crate) fn load() -> io::Result<Self> {
        if Self::find()?.is_none() {
            version::check_installed()?;
            modprobe(&["drbd"])?;
        }
        let drbd = Self::find()?.ok_or(io::ErrorKind::NotFound)?;
        if std::fs::read_to_string(HELPER_PARAMETER)?.trim() != HELPER {
            if let Some(other) = drbd.resources()?.iter().find(|it| !it.name.starts_with(PREFIX)) {
                return Err(io::Error::other(format!(
                    "another program uses DRBD, for the resource {}",
                    other.name
                )));
            }
            std::fs::write(HELPER_PARAMETER, HELPER)?;
        }
        Ok(drbd)
    }

    pub(crate) fn resource(self, name: &str) -> io::Result<Option<Resource>> {
        Ok(self.resources()?.into_iter().find(|resource| resource.name == name))
    }

    /// Creates a resource whose device is secondary and unconnected. The kernel keeps both backing devices open.
    pub(crate) fn create(self, name: &str, minor: u32, data: &Path, metadata: &Path) -> io::Result<()> {
        let name = CString::new(name)?;
        let named = |context: Request| context.with(RESOURCE_NAME, name.as_bytes_with_nul());
        send("create", self.request(NEW_RESOURCE, NO_DEVICE).nest(CONTEXT, named))?;
        let first_volume = |context: Request| named(context).with(VOLUME, &0_u32.to_ne_bytes());
        send("create", self.request(NEW_MINOR, minor).nest(CONTEXT, first_volume))?;

        let data = CString::new(data.as_os_str().as_encoded_bytes())?;
        let metadata = CString::new(metadata.as_os_str().as_encoded_bytes())?;
        let disk = |disk: Request| {
            with_numbers(disk, &DISK_SETTINGS)
                .with(BACKING_DEVICE, data.as_bytes_with_nul())
                .with(METADATA_DEVICE, metadata.as_bytes_with_nul())
                .with(METADATA_INDEX, &EXTERNAL.to_ne_bytes())
                // The log shortens the copy after a crash, but Mill compares all blocks then.
                .with(ACTIVITY_LOG, &[0])
        };
        send("attach", self.request(ATTACH, minor).nest(DISK, disk))
    }

    /// Makes the device wait for its peer. A copy then sends only the blocks whose checksums differ.
    pub(crate) fn connect(
        self,
        resource: &Resource,
        own: SocketAddr,
        peer: SocketAddr,
        secret: &str,
    ) -> io::Result<()> {
        let name = CString::new(resource.name.as_str())?;
        let secret = CString::new(secret)?;
        let context = |context: Request| {
            context
                .with(RESOURCE_NAME, name.as_bytes_with_nul())
                .with(OWN_ADDRESS, &socket_address(own))
                .with(PEER_ADDRESS, &socket_address(peer))
        };
        let net = |net: Request| {
            with_numbers(net, &NET_SETTINGS)
                .with(SECRET, secret.as_bytes_with_nul())
                .with(SECRET_ALGORITHM, b"sha256\0")
                .with(VERIFY_ALGORITHM, b"sha256\0")
                .with(CHECKSUM_ALGORITHM, b"sha256\0")
        };
        send("connect", self.request(CONNECT, NO_DEVICE).nest(CONTEXT, context).nest(NET, net))
    }

    /// Closes the connection without asking the peer. Returns when the writes that the device has received are complete.
    pub(crate) fn disconnect(self, resource: &Resource) -> io::Result<()> {
        let Some((own, peer)) = &resource.addresses else { return Ok(()) };
        let context = |context: Request| context.with(OWN_ADDRESS, own).with(PEER_ADDRESS, peer);
        let request = self.request(DISCONNECT, NO_DEVICE).nest(CONTEXT, context);
        let sent = send("disconnect", request.nest(DISCONNECT_OPTIONS, forced));
        // The kernel may have closed it meanwhile.
        if sent.is_err() && self.resource(&resource.name)?.is_none_or(|now| now.addresses.is_none()) {
            return Ok(());
        }
        sent
    }

    /// Begins to compare some blocks with the peer's. Both sides then count those that differ as out of sync.
    pub(crate) fn verify(self, minor: u32, slice: Range<Bytes>) -> io::Result<()> {
        let sector = |position: Bytes| (position.0 / SECTOR_BYTES).to_ne_bytes();
        let bounds = |options: Request| {
            options.with(FIRST_SECTOR, &sector(slice.start)).with(STOP_SECTOR, &sector(slice.end))
        };
        send("verify", self.request(START_VERIFY, minor).nest(VERIFY_OPTIONS, bounds))
    }

    /// Lets a running comparison end at its next block. The kernel takes the new end, and refuses to begin another.
    pub(crate) fn stop_verifying(self, minor: u32) {
        let at_once = |options: Request| options.with(STOP_SECTOR, &0_u64.to_ne_bytes());
        let _ = send("verify", self.request(START_VERIFY, minor).nest(VERIFY_OPTIONS, at_once));
    }

    /// Enlarges a connected device and its peer to the smaller of their backing devices, a moment after it returns. The new blocks
    /// aren't copied, so they must be equal.
    pub(crate) fn resize(self, minor: u32) -> io::Result<()> {
        let clean = |options: Request| options.with(ASSUME_CLEAN, &[1]);
        send("resize", self.request(RESIZE, minor).nest(RESIZE_OPTIONS, clean))
    }

    /// Makes an unconnected device primary, whatever DRBD knows of its data.
    pub(crate) fn promote(self, minor: u32) -> io::Result<()> {
        send("promote", self.request(PRIMARY, minor).nest(ROLE, forced))
    }

    /// Fails while the device is open.
    pub(crate) fn demote(self, minor: u32) -> io::Result<()> {
        send("demote", self.request(SECONDARY, minor).nest(ROLE, |options| options.with(FORCE, &[0])))
    }

    /// Ends a freeze. The waiting writes that the own disk has taken are reported as done.
    pub(crate) fn resume(self, minor: u32) -> io::Result<()> {
        send("resume", self.request(RESUME_IO, minor))
    }

    /// Drops the own disk, as after an I/O error.
    pub(crate) fn fail_disk(self, minor: u32) -> io::Result<()> {
        send("detach", self.request(DETACH, minor).nest(DETACH_OPTIONS, forced))
    }

    /// Removes a disconnected resource. Fails while its device is open, and until the kernel has handled the disconnection.
    pub(crate) fn remove(self, resource: &Resource) -> io::Result<()> {
        if fence_thread::is_runnable(Path::new("/proc"))? {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "DRBD is still ending a connection"));
        }
        let name = CString::new(resource.name.as_str())?;
        let named = |context: Request| context.with(RESOURCE_NAME, name.as_bytes_with_nul());
        send("remove", self.request(DOWN, NO_DEVICE).nest(CONTEXT, named))
    }

    fn resources(self) -> io::Result<Vec<Resource>> {
        let answers = Request::new(self.family, DUMP, &header(GET_STATUS, NO_DEVICE)).ask(Some(GENERIC))?;
        let read = |answer: &Vec<u8>| Resource::read(answer).ok_or_else(|| Errno::BADMSG.into());
        answers.iter().map(read).collect()
    }

    fn request(self, command: u8, minor: u32) -> Request {
        Request::new(self.family, ACKNOWLEDGED, &header(command, minor))
    }
}

pub(crate) fn device_path(minor: u32) -> PathBuf {
    format!("/dev/drbd{minor}").into()
}

/// `struct genlmsghdr`, followed by `struct drbd_genlmsghdr`.
fn header(command: u8, minor: u32) -> Vec<u8> {
    [[command, 1, 0, 0], minor.to_ne_bytes(), [0; 4]].concat()
}

/// Splits an answer into its minor number, its result and its attributes.
fn split_answer(answer: &[u8]) -> Option<(u32, i32, &[u8])> {
    let (minor, rest) = answer.get(4..)?.split_first_chunk()?;
    let (code, attributes) = rest.split_first_chunk()?;
    Some((u32::from_ne_bytes(*minor), i32::from_ne_bytes(*code), attributes))
}

fn send(action: &str, request: Request) -> io::Result<()> {
    let answers = request.ask(Some(GENERIC))?;
    let (_, code, attributes) =
        answers.first().and_then(|answer| split_answer(answer)).ok_or(Errno::BADMSG)?;
    if code == NO_ERROR || STATE_CHANGED.contains(&code) {
        return Ok(());
    }
    let detail = attribute(attributes, REPLY).and_then(|reply| attribute(reply, TEXT)).map(status::text);
    let detail = detail.unwrap_or_else(|| "`dmesg` has the cause".to_owned());
    Err(io::Error::other(format!("DRBD refuses to {action} it, with code {code}: {detail}")))
}

fn forced(options: Request) -> Request {
    options.with(FORCE, &[1])
}

fn with_numbers(request: Request, numbers: &[(u16, u32)]) -> Request {
    numbers.iter().fold(request, |request, (kind, value)| request.with(*kind, &value.to_ne_bytes()))
}

/// `struct sockaddr_in` or `struct sockaddr_in6`.
fn socket_address(address: SocketAddr) -> Vec<u8> {
    use rustix::net::AddressFamily;

    let port = address.port().to_be_bytes();
    match address {
        SocketAddr::V4(address) => {
            [&AddressFamily::INET.as_raw().to_ne_bytes()[..], &port, &address.ip().octets(), &[0; 8]].concat()
        }
        SocketAddr::V6(address) => {
            let family = AddressFamily::INET6.as_raw().to_ne_bytes();
            [&family[..], &port, &[0; 4], &address.ip().octets(), &[0; 4]].concat()
        }
    }
}
