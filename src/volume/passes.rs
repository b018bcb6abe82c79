//! Decides how many passes a copy makes while its original is written.

use std::time::Duration;

use mill_model::limits::LIVE_PASSES_MAX;

use crate::context::Context;

#[derive(Default)]
pub(crate) struct LivePasses {
    count: usize,
    /// Uptime at which the last pass began.
    begun_at: Option<Duration>,
    /// Duration of the last complete pass.
    last: Option<Duration>,
}

impl LivePasses {
    /// Returns true if another pass begins now. There is no use in one if the last was quick, or hardly shorter than the one before.
    pub(crate) fn begin_another(&mut self, context: &Context<'_>) -> bool {
        let Some(begun_at) = self.begun_at.replace(context.uptime) else { return true };
        let took = context.uptime.saturating_sub(begun_at);
        self.count += 1;
        let shrinks = self.last.replace(took).is_none_or(|previous| took < previous * 3 / 4);
        took > context.timings.quick_pass && shrinks && self.count < LIVE_PASSES_MAX
    }

    pub(crate) fn last_duration(&self) -> Duration {
        self.last.unwrap_or_default()
    }
}
