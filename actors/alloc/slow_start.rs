//! Decides when a start has taken too long.
//!
//! # Why
//! A slow machine is no fault of a release, and a second attempt would only repeat the work. So a late start continues while the
//! runtime answers, until its deploy gives up and stops the alloc.

use std::time::Duration;

use mill_drivers_runtime::containers::Containers;
use mill_model::{Failure, Timings};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::start_limiter::StartPermit;

/// Returns when a start must be cancelled. `usual` is the time after which it counts as slow.
pub(super) async fn overdue(
    usual: Duration,
    permit: &StartPermit,
    containers: &dyn Containers,
    stopping: &CancellationToken,
    timings: &Timings,
) -> Failure {
    let begun = Instant::now();
    sleep(usual).await;
    permit.was_too_long();

    let while_runtime_answers = async {
        while containers.probe(timings.runtime_deadline).await.is_ok() {
            sleep(timings.runtime_deadline).await;
        }
    };
    let rest = timings.slow_start_deadline.saturating_sub(usual);
    stopping.run_until_cancelled(timeout(rest, while_runtime_answers)).await;
    Failure::Runtime { detail: format!("it wasn't started within {} s", begun.elapsed().as_secs()) }
}
