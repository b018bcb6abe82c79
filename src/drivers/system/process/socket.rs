//! A Unix socket that only root reaches, from its first moment on.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use rustix::fs::{Mode, fchmod};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, connect, listen as start_listening,
    socket_with,
};
use tokio::net::UnixListener;

use super::{ProcessError, failed};

/// Connections that wait to be accepted. Root's own tools: a handful.
const BACKLOG: i32 = 64;

/// Listens at `path`, mode 0600. Removes the socket of an earlier process, unless a process answers there. The caller
/// must hold a [`super::Lock`], which guarantees that there is no other process.
///
/// # Errors
/// The kernel's, and a path of more than 107 bytes.
pub fn listen(path: &Path) -> Result<UnixListener, ProcessError> {
    bound(path).map_err(failed("listen at", path))
}

/// Returns the process that listens at `path`, as the kernel noted it (`SO_PEERCRED`, unix(7)). `None` if no process
/// listens, or if it has hung and its queue of connections is full.
pub fn listener(path: &Path) -> Option<u32> {
    listens(path)?
}

/// Same as [`listener`], but returns `Some(None)` if a process listens that can't be identified because it has hung.
pub fn listens(path: &Path) -> Option<Option<u32>> {
    match connected(path) {
        Ok(socket) => Some(
            rustix::net::sockopt::socket_peercred(socket)
                .ok()
                .and_then(|peer| u32::try_from(peer.pid.as_raw_nonzero().get()).ok()),
        ),
        Err(full) if full.kind() == io::ErrorKind::WouldBlock => Some(None),
        Err(_) => None,
    }
}

/// Connects to the process that listens at `path`. Never waits: if the queue of connections is full, the error is
/// [`io::ErrorKind::WouldBlock`] (unix(7): a blocking connect would wait until the process accepts, which may be
/// never).
fn connected(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket()?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

fn socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?)
}

fn bound(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    }
    // A lock is one home's, a path can be given to two.
    if listens(path).is_some() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let socket = socket()?;
    // Set the mode before the socket has a name: a bound socket takes its mode from here (unix(7)), so no other user
    // can connect in between.
    fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    bind(&socket, &SocketAddrUnix::new(path)?)?;
    start_listening(&socket, BACKLOG)?;
    UnixListener::from_std(socket.into())
}
