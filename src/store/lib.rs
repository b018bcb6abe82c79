//! Carries out requests to the backup store (`mill_drivers_storage::store`), with `rustic_core` for restic's format.
//!
//! # Why
//! - **Mill reads and writes the files itself** (`mill_drivers_storage::tree`). The library follows links that a container swaps in, and
//!   only logs a file that it can't read or restore. Here that fails the task, and no snapshot is saved.
//! - **The backends are Mill's own.** Those of `rustic_backend` bring OpenDAL, a second TLS stack and a second runtime.
//! - **There are no locks,** so a backup never waits for another node, and works where files can't be deleted. A prune marks
//!   packs first and deletes them a day later, a backup checks its data before it writes its snapshot, and a restore also
//!   reads marked packs.

mod backend;
mod cache;
mod files;
mod format;
mod index;
mod nodes;
mod prune;
mod repository;
mod restore;
mod save;
mod snapshots;
mod sparse;

#[cfg(test)]
mod tests;

use std::io::{self, BufRead as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use mill_drivers_storage::store::{StoreError, StoreTask, WorkerInput, WorkerLine};
use mill_model::Timings;

/// The course of one task.
#[derive(Debug, Default)]
struct Watch {
    /// Bytes of files that were dealt with.
    bytes: AtomicU64,
    /// Counts each sign of life.
    steps: AtomicU64,
    /// The first error that the library may have passed over.
    failure: OnceLock<StoreError>,
}

impl Watch {
    fn advance(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn fail(&self, error: io::Error) -> io::Error {
        self.failure.get_or_init(|| match error.kind() {
            io::ErrorKind::StorageFull => StoreError::Full { reason: error.to_string() },
            _ => StoreError::failed(&error),
        });
        error
    }
}

/// Reads a request from the standard input, and writes its progress and its answer to the standard output. Returns early when
/// the input ends: the caller then ends the process.
pub fn serve(timings: &Timings) -> io::Result<()> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    let input: WorkerInput = serde_json::from_str(&line)?;
    // A client waits while the key is derived, and at a low priority a busy node would miss its deadline.
    if !matches!(input.request.task, StoreTask::Open { .. }) {
        mill_drivers_system::host::lower_priority();
    }
    let (watch, (done, outcome)) = (Arc::new(Watch::default()), mpsc::channel());
    let (hung_up, seen, own) = (done.clone(), Arc::clone(&watch), timings.clone());
    std::thread::spawn(move || hung_up.send(io::copy(&mut io::stdin(), &mut io::sink()).ok().and(None)));
    let work = std::thread::spawn(move || {
        let files = files::connect(&input.request.access, &own).map_err(StoreError::failed);
        done.send(Some(files.and_then(|files| repository::run(files, input, &seen))))
    });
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
