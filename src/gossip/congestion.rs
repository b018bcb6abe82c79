//! Estimates packet loss and load, so that failure detection can allow for them.
//!
//! # Why
//! Lifeguard's local health returns to zero after a few answered probes, and doesn't extend suspicions. That suits one
//! slow node, but not a cluster in which every node is slow. Only answers that do arrive count here, so a dead node
//! doesn't delay its own detection.

use std::time::Duration;

/// Fixed-point value of 1.
const ONE: u32 = 1 << 12;

/// Weight of a late answer, as a divisor. At five probes per second, sudden load doubles the timeouts before the first
/// suspicion expires.
const RISE: u32 = 12;

/// Weight of a punctual answer, as a divisor. Load comes in bursts, so the estimate halves only after about ten seconds.
const DECAY: u32 = 64;

/// Largest multiple of the normal timeouts. A dead node is then detected after 20 s.
const FACTOR_MAX: u32 = 8;

/// Least time between refutations that count. Every node hears of each one, so their number grows with the cluster, and
/// the end of a partition brings many at once.
const REFUTATION_INTERVAL: Duration = Duration::from_secs(1);

/// Factor from which on the cluster counts as overloaded. Losing a tenth of all datagrams leads to about 3.
const OVERLOAD_FACTOR: u32 = 5;

/// Time for which an overdue answer counts as an overload. A real one brings the next within this time.
const OVERLOAD_LASTS: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Congestion {
    /// Moving average of the share of late answers.
    late: u32,
    next_refutation_at: Duration,
    overloaded_until: Duration,
}

impl Congestion {
    /// Records that a suspected node turned out to be alive.
    pub(crate) fn record_refutation(&mut self, now: Duration) {
        if now >= self.next_refutation_at {
            self.next_refutation_at = now + REFUTATION_INTERVAL;
            self.record_late();
        }
    }

    /// Records an answer to a probe that had timed out. It must have waited in a queue.
    pub(crate) fn record_overdue(&mut self, now: Duration) {
        self.overloaded_until = now + OVERLOAD_LASTS;
        self.record_late();
    }

    pub(crate) const fn record_late(&mut self) {
        self.late += (ONE - self.late).div_ceil(RISE);
    }

    pub(crate) const fn record_punctual(&mut self) {
        self.late -= self.late.div_ceil(DECAY);
    }

    /// Returns the whole number of times by which timeouts are extended.
    pub(crate) const fn factor(&self) -> u32 {
        1 + (FACTOR_MAX - 1) * self.late.pow(2) / ONE.pow(2)
    }

    /// Returns true if more datagrams would do harm. Packet loss alone is no overload: there, more datagrams help.
    pub(crate) fn is_overloaded(&self, now: Duration) -> bool {
        now < self.overloaded_until || self.factor() >= OVERLOAD_FACTOR
    }

    /// Extends a timeout. The growth is quadratic, so that a single late answer changes little.
    pub(crate) fn extend(&self, timeout: Duration) -> Duration {
        timeout + timeout * (FACTOR_MAX - 1) * self.late.pow(2) / ONE.pow(2)
    }
}
