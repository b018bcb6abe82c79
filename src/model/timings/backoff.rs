//! Looks up the pauses between attempts.

use std::time::Duration;

use super::Timings;

impl Timings {
    /// The pause after the `failures`-th failure in a row, counted from 1.
    pub fn restart_delay(&self, failures: u32) -> Duration {
        nth(&self.restart_backoff, failures)
    }

    /// The pause after the `crashes`-th crash of an actor in a row, counted from 1.
    pub fn actor_delay(&self, crashes: u32) -> Duration {
        nth(&self.actor_backoff, crashes)
    }

    /// The pause after the `attempts`-th failed pull, counted from 1.
    pub fn pull_delay(&self, attempts: u32) -> Duration {
        nth(&self.pull_backoff, attempts)
    }

    /// The pause before the `attempts`-th try to open a lost stream again, counted from 1.
    pub fn reconnect_delay(&self, attempts: u32) -> Duration {
        nth(&self.api_reconnect_backoff, attempts)
    }

    /// The pause after the `attempts`-th failed attempt to get a blob, counted from 1.
    pub fn blob_delay(&self, attempts: u32) -> Duration {
        nth(&self.blob_backoff, attempts)
    }

    /// Returns the lock-out time of an address after its `failures`-th failure beyond the free ones, counted from 1.
    pub fn lock_out_for(&self, failures: u32) -> Duration {
        nth(&self.lock_out, failures)
    }

    /// The pause after the `attempts`-th failed work with a provider, counted from 1.
    pub fn provider_delay(&self, attempts: u32) -> Duration {
        nth(&self.provider_backoff, attempts)
    }

    /// The pause after the `attempts`-th attempt to reach the runtime, counted from 1.
    pub fn runtime_delay(&self, attempts: u32) -> Duration {
        nth(&self.runtime_backoff, attempts)
    }
}

fn nth(steps: &[Duration], count: u32) -> Duration {
    let index = usize::try_from(count.saturating_sub(1)).unwrap_or(usize::MAX);
    steps.get(index).or(steps.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crashing_service_waits_1_5_30_and_then_60_seconds() {
        let timings = Timings::default();
        let waits: Vec<u64> = [0, 1, 2, 3, 4, 5, 99].map(|n| timings.restart_delay(n).as_secs()).to_vec();
        assert_eq!(waits, [1, 1, 5, 30, 60, 60, 60]);
    }
}
