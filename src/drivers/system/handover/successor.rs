//! The start of a plane that inherits. Its standard input is a socket: it sends its process id there, waits for the inheritance,
//! and sends one more byte when it serves.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::protocol::replace_request;
use super::{HandoverError, Inheritance};
use crate::systemd::{NotifyState, ServiceManager};

/// Set for a plane whose standard input has an inheritance. A plane of an earlier version ignores both.
const INHERITS: &str = "MILL_PLANE_INHERITS";

/// The process that has started this plane.
#[derive(Debug)]
pub struct Launch(UnixStream);

impl Launch {
    /// Waits for this plane's inheritance. `None`: it was started without one.
    pub fn found() -> Option<(Self, io::Result<Inheritance>)> {
        std::env::var_os(INHERITS)?;
        let mut starter = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
        // The daemon doesn't listen.
        let _ = starter.write_all(&std::process::id().to_ne_bytes());
        let inheritance = Inheritance::receive(&starter);
        Some((Self(starter), inheritance))
    }

    /// Says that this plane serves.
    pub fn confirm(mut self) {
        // The daemon doesn't listen.
        let _ = self.0.write_all(&[1]);
    }
}

/// Has the plane that a command starts find an inheritance.
pub(crate) fn bequeath(command: &mut Command, inheritance: &Inheritance) -> io::Result<()> {
    inheritance.send(attach(command)?)
}

fn attach(command: &mut Command) -> io::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    command.env(INHERITS, "1").stdin(OwnedFd::from(theirs));
    Ok(ours)
}

/// Starts a plane in place of the one that listens at `path`, and returns its process id when it serves. The running one is asked to
/// make room only once the new program runs.
///
/// # Errors
/// See [`HandoverError`]. `deadline` is the time limit of each step.
pub fn replace(
    path: &Path,
    mut command: Command,
    manager: &ServiceManager,
    deadline: Duration,
) -> Result<u32, HandoverError> {
    let absent = |source| HandoverError::Absent { path: path.to_owned(), source };
    let mut running = UnixStream::connect(path).map_err(absent)?;
    let start = |source| HandoverError::Start { source };
    let mut successor = attach(&mut command).map_err(start)?;
    orphan(&mut command).status().map_err(start)?;
    // It has the other end of the socket, which would hide the successor's end.
    drop(command);
    let not_ready = |source| HandoverError::NotReady { source };
    let mut pid = [0; 4];
    successor
        .set_read_timeout(Some(deadline))
        .and_then(|()| successor.read_exact(&mut pid))
        .map_err(not_ready)?;
    let pid = u32::from_ne_bytes(pid);

    let asked = running
        .set_read_timeout(Some(deadline))
        .and_then(|()| running.write_all(&[replace_request(manager)]));
    let inheritance =
        asked.and_then(|()| Inheritance::receive(&running)).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => HandoverError::Refused,
            _ => HandoverError::Silent { source },
        })?;
    manager.tell(&NotifyState::MainProcess(pid));
    inheritance.send(&successor).and_then(|()| successor.read_exact(&mut [0])).map_err(not_ready)?;
    Ok(pid)
}

/// Has a command's program run in a session of its own, as a child of the service manager or of process 1. systemd doesn't wait for
/// the end of a main process that was another's child when it was named.
#[expect(unsafe_code, reason = "there is no safe way to a second fork")]
fn orphan(command: &mut Command) -> &mut Command {
    // SAFETY: between fork and exec only async-signal-safe calls are allowed. fork(2), _exit(2) and setsid(2) are such calls
    // (signal-safety(7)), and making an error of a number allocates nothing.
    unsafe {
        command.pre_exec(|| match libc::fork() {
            -1 => Err(io::Error::last_os_error()),
            0 => rustix::process::setsid().map(drop).map_err(io::Error::from),
            _ => libc::_exit(0),
        })
    }
}
