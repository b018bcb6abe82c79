//! A repository behind SFTP. The node's `ssh` makes the connection, with root's keys, known hosts and settings.

use std::io::{self, SeekFrom};
use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use mill_model::Timings;
use russh_sftp::client::error::Error;
use russh_sftp::client::{Config, SftpSession};
use russh_sftp::protocol::{FileAttributes, OpenFlags, StatusCode};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::runtime::Runtime;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{DIRECTORIES, Files, unless_gone};

/// Bytes of what ssh says that go into an error.
const COMPLAINT_BYTES_MAX: u64 = 2000;

/// Directories that are read at a time. A repository has 256 for its packs, and each takes four round trips.
const LISTINGS: usize = 32;

pub(crate) struct Sftp {
    session: SftpSession,
    root: String,
    server: Mutex<Child>,
    runtime: Runtime,
}

pub(crate) fn ssh(destination: &str, port: Option<u16>, timings: &Timings) -> Command {
    let mut command = Command::new("ssh");
    let connect = format!("ConnectTimeout={}", timings.api_connect_deadline.as_secs());
    command.args(["-o", "BatchMode=yes", "-o", "ServerAliveInterval=60", "-o", &connect]);
    command.args(port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()])).args([
        "-s",
        "--",
        destination,
        "sftp",
    ]);
    command
}

impl Sftp {
    /// Speaks to a program that serves SFTP on its standard streams.
    pub(crate) fn over(mut command: Command, root: String, timings: &Timings) -> io::Result<Self> {
        let runtime = super::runtime()?;
        let (session, server) = runtime.block_on(async {
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
            let mut server = command.spawn().map_err(|error| {
                io::Error::other(format!("ssh can't be run (is openssh-client installed?): {error}"))
            })?;
            let (input, output) =
                server.stdin.take().zip(server.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
            let mut complaints =
                server.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?.take(COMPLAINT_BYTES_MAX);
            let config =
                Config { request_timeout_secs: timings.store_stalled_after.as_secs(), ..Config::default() };
            let mut said = vec![];
            tokio::select! {
                Ok(session) = SftpSession::new_with_config(tokio::io::join(output, input), config) => {
                    server.stderr = Some(complaints.into_inner());
                    return Ok((session, server));
                }
                _ = server.wait() => complaints.read_to_end(&mut said).await?,
            };
            let said = String::from_utf8_lossy(&said).split_whitespace().collect::<Vec<_>>().join(" ");
            Err(io::Error::other(format!("root's ssh doesn't reach the store: {said}")))
        })?;
        Ok(Self { session, root, server: Mutex::new(server), runtime })
    }

    /// Returns true if ssh has exited, or does so within this time.
    pub(super) fn ends_within(&self, time: Duration) -> bool {
        self.runtime.block_on(async {
            let mut server = self.server.lock().await;
            timeout(time, server.wait()).await.is_ok()
        })
    }

    fn path(&self, path: &str) -> String {
        format!("{}/{path}", self.root.trim_end_matches('/'))
    }

    /// Creates a directory and those above it that are inside `within`, for their owner alone. Version 3 of the protocol has no code for "it exists".
    async fn make_directory(&self, path: &str, within: &str) -> io::Result<()> {
        let mut missing = vec![];
        let mut rest = Some(path.trim_end_matches('/'));
        while let Some(directory) =
            rest.filter(|directory| directory.len() > within.trim_end_matches('/').len())
        {
            if self.session.try_exists(directory).await.map_err(to_io)? {
                break;
            }
            missing.push(directory);
            rest = directory.rsplit_once('/').map(|(above, _)| above);
        }
        for directory in missing.into_iter().rev() {
            match self.session.create_dir(directory).await {
                // Some servers have no modes.
                Ok(()) => drop(self.session.set_metadata(directory, with_mode(0o700)).await),
                Err(error) if !self.session.try_exists(directory).await.map_err(to_io)? => {
                    return Err(to_io(error));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }
}

impl Files for Sftp {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = vec![];
        let mut level = vec![self.path(directory)];
        while !level.is_empty() {
            let read = async |directory: String| {
                let entries = unless_gone(self.session.read_dir(&directory).await.map_err(to_io))?;
                Ok::<_, io::Error>((directory, entries))
            };
            let listings = futures::stream::iter(std::mem::take(&mut level)).map(read).buffered(LISTINGS);
            for (directory, entries) in self.runtime.block_on(listings.try_collect::<Vec<_>>())? {
                for entry in entries.into_iter().flatten() {
                    if entry.file_type().is_dir() {
                        level.push(format!("{directory}/{}", entry.file_name()));
                    } else {
                        found.push((entry.file_name(), entry.metadata().len()));
                    }
                }
            }
        }
        Ok(found)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.runtime.block_on(async {
            let (mut file, range) =
                (self.session.open(self.path(path)).await.map_err(to_io)?, range.unwrap_or(0..u64::MAX));
            let mut content = vec![];
            file.seek(SeekFrom::Start(range.start)).await?;
            (&mut file).take(range.end - range.start).read_to_end(&mut content).await?;
            file.close().await?;
            Ok(content.into())
        })
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.runtime.block_on(async {
            if let Some((directory, _)) = path.rsplit_once('/') {
                self.make_directory(&self.path(directory), &self.root).await?;
            }
            let path = self.path(path);
            let fresh = format!("{path}.new");
            let flags = OpenFlags::CREATE | OpenFlags::TRUNCATE | OpenFlags::WRITE;
            let opened = self.session.open_with_flags_and_attributes(&fresh, flags, with_mode(0o600));
            let mut file = opened.await.map_err(to_io)?;
            let written = async {
                file.write_all(&content).await?;
                file.flush().await?;
                file.sync_all().await.map_err(to_io)
            };
            if let Err(error) = written.await {
                // A part of a file would keep a full store full, so that not even a prune could write.
                drop(file.close().await);
                drop(self.session.remove_file(&fresh).await);
                return Err(error);
            }
            file.close().await?;
            match self.session.rename(&fresh, &path).await {
                // A rename replaces no file in this protocol.
                Err(_) if self.session.remove_file(&path).await.is_ok() => {
                    self.session.rename(fresh, path).await
                }
                renamed => renamed,
            }
            .map_err(to_io)
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.runtime.block_on(self.session.remove_file(self.path(path))).map_err(to_io)
    }

    fn create(&self) -> io::Result<()> {
        self.runtime.block_on(self.make_directory(&self.root, ""))?;
        DIRECTORIES
            .iter()
            .try_for_each(|name| self.runtime.block_on(self.make_directory(&self.path(name), &self.root)))
    }
}

fn with_mode(mode: u32) -> FileAttributes {
    FileAttributes { permissions: Some(mode), ..FileAttributes::empty() }
}

fn to_io(error: Error) -> io::Error {
    match &error {
        Error::Status(status) if status.status_code == StatusCode::NoSuchFile => {
            io::ErrorKind::NotFound.into()
        }
        Error::Status(status) if status.status_code == StatusCode::PermissionDenied => {
            io::ErrorKind::PermissionDenied.into()
        }
        _ => io::Error::other(error),
    }
}
