//! Wall time. Monotonic time is tokio's, so that tests pause it.

#[cfg(any(test, feature = "fakes"))]
mod fake;

use std::time::SystemTime;

use mill_model::Timestamp;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeClock;

/// Source of the current time.
pub trait Clock: Send + Sync + 'static {
    /// Now, UTC. May jump: nothing is timed by it.
    fn now(&self) -> Timestamp;
}

/// The machine's clock.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        SystemTime::now().into()
    }
}

/// The machine's time zone.
pub fn time_zone() -> jiff::tz::TimeZone {
    jiff::tz::TimeZone::system()
}
