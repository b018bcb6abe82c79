//! Limits the lines that visitors can cause in the node's log, so that they don't fill its disk.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A number of lines per second.
#[derive(Debug)]
pub(super) struct LogLimit {
    per_second: u32,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    since: Instant,
    written: u32,
    left_out: u64,
}

impl LogLimit {
    pub(super) fn new(per_second: u32) -> Self {
        Self { per_second, state: Mutex::new(State { since: Instant::now(), written: 0, left_out: 0 }) }
    }

    /// Counts a line. Returns the number of those that were left out before it. `None`: this one is left out, too.
    pub(super) fn take(&self) -> Option<u64> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.since.elapsed() >= Duration::from_secs(1) {
            (state.since, state.written) = (Instant::now(), 0);
        }
        if state.written == self.per_second {
            state.left_out += 1;
            return None;
        }
        state.written += 1;
        Some(std::mem::take(&mut state.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_line_tells_how_many_were_left_out() {
        let limit = LogLimit::new(2);
        assert_eq!([(); 5].map(|()| limit.take()), [Some(0), Some(0), None, None, None]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!([(); 3].map(|()| limit.take()), [Some(3), Some(0), None]);
    }
}
