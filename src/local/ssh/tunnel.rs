//! Opens TCP connections through another machine's sshd, with `ssh -W`.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::{Destination, command, usable_socket};

/// One login serves all connections of a command, and the commands that follow it closely.
const SHARING: [&str; 2] = ["-oControlMaster=auto", "-oControlPersist=60s"];

/// Enough for the longest message of `ssh`, that about a changed host key.
const ERROR_BYTES_MAX: u64 = 4096;

/// A connection. If it can't be made, the first read or write fails with the message of `ssh`.
#[derive(Debug)]
pub struct Tunnel {
    _ssh: Child,
    /// `None` after a shutdown.
    input: Option<ChildStdin>,
    output: ChildStdout,
    /// A shared connection keeps stderr open, so a pipe would have no end. `None` once bytes have arrived.
    errors: Option<File>,
}

impl Tunnel {
    /// `target` is `HOST:PORT` as the destination sees it. `sockets` is a private directory, without which each tunnel logs in.
    ///
    /// # Errors
    /// `ssh` can't be run.
    pub fn open(destination: &Destination, target: &str, sockets: Option<&Path>) -> io::Result<Self> {
        let mut hasher = DefaultHasher::new();
        destination.to_string().hash(&mut hasher);
        let socket =
            sockets.and_then(|directory| usable_socket(directory.join(format!("ssh-{:x}", hasher.finish()))));

        let errors = tempfile::tempfile()?;
        let mut command = Command::from(command(destination, socket, &[SHARING, ["-W", target]].concat()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?).kill_on_drop(true);
        let mut ssh =
            command.spawn().map_err(|error| io::Error::other(format!("`ssh` can't be run: {error}")))?;
        let output = ssh.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { input: ssh.stdin.take(), output, errors: Some(errors), _ssh: ssh })
    }

    /// Returns the reason for an end before the first byte.
    fn failure(&mut self) -> Option<io::Error> {
        let mut errors = self.errors.take()?;
        let mut bytes = vec![];
        errors.rewind().and_then(|()| errors.take(ERROR_BYTES_MAX).read_to_end(&mut bytes)).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        (!lines.is_empty()).then(|| io::Error::other(lines.join("; ")))
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut self.output).poll_read(context, buffer))?;
        if buffer.remaining() < room {
            self.errors = None;
        }
        Poll::Ready(self.failure().map_or(Ok(()), Err))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let input = self.input.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        Pin::new(input).poll_write(context, bytes).map_err(|error| self.failure().unwrap_or(error))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.as_mut().map_or(Poll::Ready(Ok(())), |input| Pin::new(input).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        self.input = None;
        Poll::Ready(Ok(()))
    }
}
