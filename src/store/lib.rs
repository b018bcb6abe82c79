//! Carries out requests to the backup store (`mill_drivers::store`), with `rustic_core` for restic's format.
//!
//! A snapshot of a volume has the path `/PROJECT/VOLUME`, the cluster's series as its host, and the tag `mill`.
//!
//! # Why
//! - **Mill reads and writes the files itself** (`mill_drivers::tree`). The library follows links that a container swaps in, and
//!   only logs a file that it can't read or restore. Here that fails the task, and no snapshot is saved.
//! - **The backends are Mill's own.** Those of `rustic_backend` bring OpenDAL, a second TLS stack and a second runtime.
//! - **There are no locks.** A prune marks packs first and deletes them a day later, unless a backup has used them meanwhile.

mod backend;
mod directory;
mod nodes;
mod repository;
mod s3;
mod sftp;

#[cfg(test)]
mod tests;

use std::io::{self, BufRead as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use mill_drivers::store::{Location, StoreAccess, StoreAnswer, StoreError, StoreRequest, WorkerLine};
use mill_model::Timings;

use backend::Files;

/// The course of one task.
#[derive(Debug, Default)]
struct Watch {
    /// Bytes of files that were dealt with.
    bytes: AtomicU64,
    /// Counts each sign of life.
    steps: AtomicU64,
    /// The first error that the library may have passed over.
    failure: OnceLock<String>,
}

impl Watch {
    fn advance(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn fail(&self, error: io::Error) -> io::Error {
        self.failure.get_or_init(|| error.to_string());
        error
    }
}

/// Reads a request from the standard input, and writes its progress and its answer to the standard output. Returns early when
/// the input ends: the caller then ends the process.
pub fn serve(timings: &Timings) -> io::Result<()> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    let request: StoreRequest = serde_json::from_str(&line)?;
    let (watch, (done, outcome)) = (Arc::new(Watch::default()), mpsc::channel());
    let (hung_up, seen, own) = (done.clone(), Arc::clone(&watch), timings.clone());
    std::thread::spawn(move || hung_up.send(io::copy(&mut io::stdin(), &mut io::sink()).ok().and(None)));
    let work = std::thread::spawn(move || done.send(Some(run(request, &seen, &own))));
    let mut steps = 0;
    loop {
        let has_ended = work.is_finished();
        let line = match outcome.recv_timeout(timings.log_poll) {
            Ok(Some(answer)) => {
                say(&WorkerLine::Progress(watch.bytes.load(Ordering::Relaxed)))?;
                WorkerLine::Done(answer)
            }
            Ok(None) => return Ok(()),
            Err(_) if has_ended => {
                WorkerLine::Done(Err(StoreError::failed("the library for restic's format has panicked")))
            }
            Err(_) if std::mem::replace(&mut steps, watch.steps.load(Ordering::Relaxed)) == steps => continue,
            Err(_) => WorkerLine::Progress(watch.bytes.load(Ordering::Relaxed)),
        };
        say(&line)?;
        if matches!(line, WorkerLine::Done(_)) {
            return Ok(());
        }
    }
}

fn say(line: &WorkerLine) -> io::Result<()> {
    writeln!(io::stdout(), "{}", serde_json::to_string(line)?)
}

fn run(request: StoreRequest, watch: &Arc<Watch>, timings: &Timings) -> Result<StoreAnswer, StoreError> {
    let files = connect(&request.access, timings).map_err(StoreError::failed)?;
    repository::run(files, request, watch, timings)
}

fn connect(access: &StoreAccess, timings: &Timings) -> io::Result<Box<dyn Files>> {
    Ok(match access.location.parse().map_err(io::Error::other)? {
        Location::Directory(path) => Box::new(directory::Directory(path)),
        Location::Sftp { destination, port, path } => {
            Box::new(sftp::Sftp::over(sftp::ssh(&destination, port, timings), path, timings)?)
        }
        Location::S3 { endpoint, bucket, prefix } => {
            let login =
                access.s3.as_ref().ok_or_else(|| io::Error::other("the store needs an access key"))?;
            Box::new(s3::S3::new(&endpoint, bucket, prefix, login, timings)?)
        }
    })
}

/// A runtime for a backend whose library is asynchronous. Any thread may block on it.
fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}
