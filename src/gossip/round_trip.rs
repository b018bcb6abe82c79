//! Estimates the time to a peer and back, from the answers to probes.
//!
//! It is the least of the latest samples: load and lost datagrams only ever add to the distance.

use std::collections::VecDeque;
use std::time::Duration;

/// Samples that count. A longer route shows after so many probes, a shorter one at once.
const SAMPLES_MAX: usize = 16;

/// Samples before the first estimate. A node that has just started answers slowly.
const SAMPLES_MIN: usize = 5;

/// The least change that is worth an entry in the log.
const CHANGE_MIN: Duration = Duration::from_millis(2);

/// The most that distance adds to a timeout. It is above the round trip of a satellite link.
const ALLOWANCE_MAX: Duration = Duration::from_secs(1);

/// Returns true if two round trips differ by a quarter, and by more than noise.
pub fn differs_much(old: Duration, new: Duration) -> bool {
    old.abs_diff(new) >= CHANGE_MIN.max(old / 4)
}

#[derive(Debug, Default)]
pub(crate) struct RoundTrip {
    samples: VecDeque<Duration>,
    reported: Option<Duration>,
}

impl RoundTrip {
    /// Returns the estimate if it is news.
    pub(crate) fn record(&mut self, sample: Duration) -> Option<Duration> {
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(sample);

        let estimate = self.estimate()?;
        self.reported.is_none_or(|old| differs_much(old, estimate)).then(|| *self.reported.insert(estimate))
    }

    /// Returns the time that an answer needs because of the distance.
    pub(crate) fn allowance(&self) -> Duration {
        self.estimate().unwrap_or_default().min(ALLOWANCE_MAX)
    }

    fn estimate(&self) -> Option<Duration> {
        self.samples.iter().copied().min().filter(|_| self.samples.len() >= SAMPLES_MIN)
    }
}
