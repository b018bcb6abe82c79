//! Reads and writes the files of a repository, wherever it is, and repeats requests after temporary errors.

mod directory;
mod reconnect;
mod s3;
pub(crate) mod sftp;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mill_drivers_storage::store::{Location, StoreAccess};
use mill_model::Timings;

use crate::Watch;

/// The directories that restic expects.
const DIRECTORIES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];

/// Pause before the first retry. Each further one is twice as long. A server that sheds load mostly takes the second attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Longest pause between retries, so that a server that is back is noticed soon.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Files below the root of a repository. An error of the kind `Interrupted` is worth another attempt.
pub(crate) trait Files: Send + Sync + 'static {
    /// The names and sizes of all files below a directory. One that is missing has none.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// The file has its name only once it is complete and durable. Its directories are created, but not the root.
    fn write(&self, path: &str, content: Bytes) -> io::Result<()>;

    fn remove(&self, path: &str) -> io::Result<()>;

    /// Prepares the root for a new repository.
    fn create(&self) -> io::Result<()>;
}

/// Repeats requests, and names the file in errors. Removing a missing file succeeds.
pub(crate) struct RetryingFiles {
    pub(crate) files: Box<dyn Files>,
    pub(crate) retry_time: Duration,
    pub(crate) is_read_only: bool,
    pub(crate) watch: Arc<Watch>,
}

pub(crate) fn connect(access: &StoreAccess, timings: &Timings) -> io::Result<Box<dyn Files>> {
    Ok(match access.location.parse().map_err(io::Error::other)? {
        Location::Directory(path) => Box::new(directory::Directory(path)),
        Location::Sftp { destination, port, path } => {
            let timings = timings.clone();
            let connect =
                move || sftp::Sftp::over(sftp::ssh(&destination, port, &timings), path.clone(), &timings);
            Box::new(reconnect::ReconnectingSftp::new(Box::new(connect))?)
        }
        Location::S3 { endpoint, bucket, prefix } => {
            let login =
                access.s3.as_ref().ok_or_else(|| io::Error::other("the store needs an access key"))?;
            Box::new(s3::S3::new(&endpoint, bucket, prefix, login, timings)?)
        }
    })
}

impl RetryingFiles {
    fn change(&self, action: &str, path: &str, work: impl Fn() -> io::Result<()>) -> io::Result<()> {
        if self.is_read_only {
            return Err(io::Error::other(format!("a rehearsal doesn't {action} {path}")));
        }
        self.attempt(action, path, work)
    }

    fn attempt<T>(&self, action: &str, path: &str, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut pause = FIRST_PAUSE;
        let mut failing_since = None;
        loop {
            let result = work();
            self.watch.advance(0);
            let error = match result {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let is_temporary = error.kind() == io::ErrorKind::Interrupted;
            let left =
                self.retry_time.saturating_sub(failing_since.get_or_insert_with(Instant::now).elapsed());
            if !is_temporary || left.is_zero() {
                let kind = if is_temporary { io::ErrorKind::Other } else { error.kind() };
                return Err(io::Error::new(kind, format!("the store can't {action} {path}: {error}")));
            }
            std::thread::sleep(pause.min(left));
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

impl Files for RetryingFiles {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.attempt("list", directory, || self.files.list(directory))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.attempt("read", path, || self.files.read(path, range.clone()))
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.change("write", path, || self.files.write(path, content.clone()))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        unless_gone(self.change("remove", path, || self.files.remove(path))).map(drop)
    }

    fn create(&self) -> io::Result<()> {
        self.change("create", "a repository", || self.files.create())
    }
}

pub(crate) fn unless_gone<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// A runtime for a backend whose library is asynchronous. Any thread may block on it.
pub(crate) fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}
