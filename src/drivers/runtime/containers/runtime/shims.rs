//! Ends shims that containerd has lost.
//!
//! containerd 1.6 starts a shim by a helper, and kills the helper when the client is gone, for example because the
//! daemon was killed. The shim may already run by then. containerd doesn't know it, and no process ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mill_model::{ContainerName, Timings};

use crate::containers::shim::Shim;

const PROC: &str = "/proc";

/// Those of one containerd that were seen last.
#[derive(Debug)]
pub(super) struct LostShims {
    socket: PathBuf,
    seen: Mutex<BTreeMap<ContainerName, Shim>>,
}

impl LostShims {
    pub(super) fn of(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), seen: Mutex::default() }
    }

    /// Looks for shims of containers that aren't among containerd's `tasks`; the containers' names. One that is being
    /// started is among them for a moment.
    pub(super) fn names(&self, tasks: &BTreeSet<String>) -> Vec<String> {
        let proc = Path::new(PROC);
        let shims = Shim::all(proc).filter(|shim| shim.shares(proc, &self.socket) == Some(true));
        let lost = shims.filter(|shim| !tasks.contains(&shim.container.to_string()));
        let lost: BTreeMap<_, _> = lost.map(|shim| (shim.container.clone(), shim)).collect();
        let names = lost.keys().map(ToString::to_string).collect();
        *self.seen() = lost;
        names
    }

    /// Ends the one of this container, if one was seen. Whatever else there was of it is removed: a shim that containerd did
    /// know ends by itself now.
    pub(super) async fn end(&self, container: &ContainerName, timings: &Timings) {
        let Some(shim) = self.seen().remove(container) else { return };
        let runs = || Shim::at(Path::new(PROC), shim.pid).as_ref() == Some(&shim);
        for attempt in 1..=3 {
            if !runs() {
                return;
            }
            tokio::time::sleep(timings.runtime_delay(attempt)).await;
        }
        if runs() {
            tracing::info!(%container, pid = shim.pid, "killing an orphaned containerd shim");
            shim.kill(Path::new(PROC));
        }
    }

    /// Locks the map. A poisoned lock is safe to use: the map is only replaced or taken from, so a panic leaves it
    /// whole.
    fn seen(&self) -> MutexGuard<'_, BTreeMap<ContainerName, Shim>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
