//! Tells a secondary whether its primary may be writing a large cache, as one that shuts down does.

use std::time::Duration;

use mill_model::Bytes;

/// Writing a cache sends more than this in [`WINDOW`] on any usable link. A program's periodic writes send less.
const BUSY_FROM: Bytes = Bytes(1 << 20);

const WINDOW: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct InflowWatch {
    /// The counter and the uptime at the start of the present window.
    start: Option<(Bytes, Duration)>,
    was_quiet: bool,
}

impl InflowWatch {
    /// `received` is the sum of the devices' counters.
    pub(super) fn observe(&mut self, received: Bytes, uptime: Duration) {
        let (before, since) = *self.start.get_or_insert((received, uptime));
        let is_busy = received.0.abs_diff(before.0) >= BUSY_FROM.0;
        if is_busy || uptime.saturating_sub(since) >= WINDOW {
            self.was_quiet = !is_busy;
            self.start = Some((received, uptime));
        }
    }

    pub(super) const fn is_quiet(&self) -> bool {
        self.was_quiet
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quiet_after(seconds: u64, kibibytes: fn(u64) -> u64) -> bool {
        let mut watch = InflowWatch::default();
        for second in 0..=seconds {
            watch.observe(Bytes(kibibytes(second) << 10), Duration::from_secs(second));
        }
        watch.is_quiet()
    }

    #[test]
    fn only_a_stream_of_writes_is_not_quiet() {
        assert!(is_quiet_after(5, |second| second * 16), "periodic writes");
        assert!(!is_quiet_after(60, |second| second * 300), "a slow link");
        assert!(!is_quiet_after(24, |second| second.min(20) * 9000), "a short pause");
        assert!(is_quiet_after(25, |second| second.min(20) * 9000), "the cache is written");
    }
}
