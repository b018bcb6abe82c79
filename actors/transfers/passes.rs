//! Decides how many passes a copy makes while its original is written.

use std::time::Duration;

use mill_model::Timings;
use mill_model::limits::LIVE_PASSES_MAX;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct LivePasses {
    count: usize,
    begun: Option<Instant>,
    before: Option<Duration>,
}

impl LivePasses {
    /// Returns true if another pass begins now. There is no use in one if the last was quick, or hardly shorter than the one before.
    pub(crate) fn goes_on(&mut self, timings: &Timings) -> bool {
        let Some(took) = self.begun.replace(Instant::now()).map(|begun| begun.elapsed()) else { return true };
        self.count += 1;
        let shrinks = self.before.replace(took).is_none_or(|before| took < before * 3 / 4);
        took > timings.quick_pass && shrinks && self.count < LIVE_PASSES_MAX
    }
}
