//! Notices a primary's disk that neither completes nor fails its requests. DRBD would wait for it forever.

use std::time::Duration;

use mill_model::mirror::CopyState;

/// Linux gives a disk as long for one command before it resets it. A peer that hangs is dropped much sooner.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(30);

/// A longer time between two looks counts only this much, because the whole machine may have been paused.
const GAP_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct HangWatch {
    looked_at: Duration,
    /// For each volume, [`CopyState::waiting_io`] and the time for which it hasn't changed.
    waits: Vec<Option<(u64, Duration)>>,
}

impl HangWatch {
    pub(super) fn observe(&mut self, states: &[CopyState], uptime: Duration) {
        let passed = uptime.saturating_sub(self.looked_at).min(GAP_MAX);
        self.looked_at = uptime;
        self.waits.resize(states.len(), None);
        for (wait, state) in self.waits.iter_mut().zip(states) {
            // The requests of a frozen device wait for the cluster.
            let is_running = state.device.is_some_and(|device| device.is_primary && !device.is_frozen);
            *wait = match (state.waiting_io, *wait) {
                (Some(now), Some((before, time))) if is_running && now == before => {
                    Some((now, time + passed))
                }
                (now, _) => now.map(|now| (now, Duration::ZERO)),
            };
        }
    }

    pub(super) fn is_hung(&self) -> bool {
        self.waits.iter().flatten().any(|(_, time)| *time >= HUNG_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use mill_model::Bytes;
    use mill_model::mirror::{DeviceState, DiskState, Link};

    use super::*;

    /// Looks once at each of these seconds.
    fn is_hung(
        seconds: impl Iterator<Item = u64>,
        is_frozen: bool,
        waiting_io: fn(u64) -> Option<u64>,
    ) -> bool {
        let device =
            Some(DeviceState { is_primary: true, is_frozen, disk: DiskState::Complete, link: Link::Waiting });
        let mut watch = HangWatch::default();
        for second in seconds {
            let state = CopyState {
                files: None,
                device,
                remaining: Bytes(0),
                received: Bytes(0),
                waiting_io: waiting_io(second),
            };
            watch.observe(&[CopyState { waiting_io: None, ..state }, state], Duration::from_secs(second));
        }
        watch.is_hung()
    }

    #[test]
    fn only_requests_without_any_progress_are_a_hang() {
        assert!(is_hung(0..=30, false, |_| Some(7)));
        assert!(!is_hung(0..30, false, |_| Some(7)));
        assert!(!is_hung(0..99, false, |_| None), "idle");
        assert!(!is_hung(0..99, false, |second| Some(second / 25)), "slow");
        assert!(!is_hung(0..99, true, |_| Some(7)), "frozen");
        assert!(!is_hung([0, 600].into_iter(), false, |_| Some(7)), "paused");
    }
}
