//! Coordinates processes on one machine: one instance of a kind per directory, a socket for root alone, and a state
//! file that is replaced atomically.

mod atomic_file;
mod lock;
mod said;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, getrlimit, pidfd_open, pidfd_send_signal, setrlimit,
};
use thiserror::Error;

pub use atomic_file::AtomicFile;
pub use lock::Lock;
pub use said::{SAID_BYTES_MAX, append_to, keep_small, older};
pub use socket::listens;
pub use socket::{listen, listener};

/// Lets this process open as many files as its hard limit allows. A shell gives it 1,024, which a few hundred visitors use up.
pub fn allow_all_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "the limit of open files can't be raised");
    }
}

/// Sends a signal to a process if it is the one that is meant. It is held before `is_it` looks, so that its number
/// can't become another's in between. One that has ended already is as good.
pub fn signal_if(pid: u32, signal: Signal, is_it: impl FnOnce() -> bool) {
    let held =
        i32::try_from(pid).ok().and_then(Pid::from_raw).map(|pid| pidfd_open(pid, PidfdFlags::empty()));
    if let Some(Ok(process)) = held.filter(|_| pid > 1)
        && is_it()
    {
        let _ = pidfd_send_signal(process, signal);
    }
}

/// Error of coordinating with another process.
#[derive(Debug, Error)]
pub enum ProcessError {
    /// Another process has the lock.
    #[error("another process holds {}", path.display())]
    Locked { path: PathBuf },
    /// The disk or the kernel refuses.
    #[error("failed to {doing} {}", path.display())]
    Io {
        doing: &'static str,
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A file isn't what was written: its checksum says so.
    #[error("{} is damaged", path.display())]
    Damaged { path: PathBuf },
}

pub(crate) fn failed(
    doing: &'static str,
    path: impl Into<PathBuf>,
) -> impl FnOnce(io::Error) -> ProcessError {
    let path = path.into();
    move |source| ProcessError::Io { doing, path, source }
}
