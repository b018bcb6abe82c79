//! A part of the mesh that is kept as it should be: one attempt at a time, the next when there is news, after a while in
//! any case, and sooner after one that failed.

use std::time::Duration;

use mill_drivers_network::mesh::{Change, MeshError, MeshSpec};
use mill_model::Timings;
use tracing::{info, warn};

use crate::kit::{Crash, TaskHandle};

/// Returns the interval at which the mesh is compared with its specification.
pub(crate) fn every(wanted: &MeshSpec, timings: &Timings) -> Duration {
    if wanted.awaits_a_key() { timings.mesh_key_look } else { timings.mesh_every }
}

#[derive(Default)]
pub(crate) struct Reconciler {
    attempt: Option<TaskHandle>,
    /// True if there was news during the attempt.
    has_news: bool,
    failures: u32,
    trouble: Option<String>,
}

impl Reconciler {
    /// Returns the reason that the mesh isn't as specified. `None` if it is, as far as is known.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.trouble.clone()
    }

    /// Begins an attempt, unless one goes on: then another follows that.
    pub(crate) fn begin(&mut self, attempt: impl FnOnce() -> TaskHandle) {
        match self.attempt {
            Some(_) => self.has_news = true,
            None => self.attempt = Some(attempt()),
        }
    }

    /// An attempt is over. Answers when it is time for the next: if all is well, after `every`.
    pub(crate) fn ended(
        &mut self,
        result: Result<Vec<Change>, MeshError>,
        every: Duration,
        timings: &Timings,
    ) -> Duration {
        self.attempt = None;
        let rest = match result {
            Ok(changes) => {
                changes.iter().for_each(|change| info!(%change, "mesh"));
                (self.trouble, self.failures) = (None, 0);
                every
            }
            Err(error) => {
                let why = Crash::from(error).to_string();
                if self.trouble.as_ref() != Some(&why) {
                    warn!(why, "failed to reconcile the mesh; retrying");
                }
                self.trouble = Some(why);
                self.failures = self.failures.saturating_add(1);
                timings.actor_delay(self.failures)
            }
        };
        if std::mem::take(&mut self.has_news) { Duration::ZERO } else { rest }
    }
}
