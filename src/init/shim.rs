//! Starts the shim that containerd asks for, out of reach of the node's abstract Unix sockets.
//!
//! # Why
//! Abstract sockets belong to a network namespace, and containers share the node's. A program that listens on one often
//! asks the kernel who connects, and takes root in a container for the node's root. Landlock refuses the connection
//! ([`crate::landlock`]).
//!
//! It has to be the shim that is restricted. A process reaches what was made in its own Landlock domain, and no process
//! can enter a domain that exists. A container's first process and all that is executed in it later descend from the
//! shim, so they share one domain. With a domain each, a health check couldn't reach its container's sockets, nor read
//! `/proc/1/exe`.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::format::{InitFailure, SHIM, SHIM_PROGRAM};
use crate::{landlock, unprepared};

/// Before the path of containerd's own program, among the arguments that it gives to a shim.
const CONTAINERD: &str = "-publish-binary";

/// Returns true if this process was started in place of a shim.
pub(crate) fn is_wanted(program: Option<&OsStr>) -> bool {
    program.is_some_and(|program| Path::new(program).file_name() == Some(OsStr::new(SHIM)))
}

/// Executes the shim with the arguments and the environment of this process: answers only why not.
pub(crate) fn execute(arguments: &[OsString]) -> InitFailure {
    if landlock::can_scope_sockets()
        && let Err(error) = landlock::scope_sockets()
    {
        return unprepared("isolate the container from the node's abstract sockets")(error);
    }
    // As containerd finds it: in PATH, else beside containerd.
    let mut error = run(OsStr::new(SHIM_PROGRAM), arguments);
    if error.kind() == ErrorKind::NotFound
        && let Some(containerd) = arguments.iter().skip_while(|argument| *argument != CONTAINERD).nth(1)
    {
        error = run(Path::new(containerd).with_file_name(SHIM_PROGRAM).as_os_str(), arguments);
    }
    unprepared("execute containerd-shim-runc-v2")(error)
}

fn run(program: &OsStr, arguments: &[OsString]) -> io::Error {
    Command::new(program).args(arguments).exec()
}
