//! Tells a container's first process when its lease expires.

use std::io;
use std::path::Path;
use std::time::Duration;

use mill_init::format::EXPIRY;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Replaces the file in `runs`, the directory that the container's first process reads.
pub(super) fn write(runs: &Path, until: Instant) -> io::Result<()> {
    // Read in this order, a stall between the two clocks only shortens the lease.
    let since_boot = Duration::try_from(clock_gettime(ClockId::Boottime)).map_err(io::Error::other)?;
    let expiry = since_boot + until.saturating_duration_since(Instant::now());
    let milliseconds = u64::try_from(expiry.as_millis()).map_err(io::Error::other)?;

    let new = runs.with_file_name(EXPIRY);
    std::fs::write(&new, milliseconds.to_le_bytes())?;
    std::fs::rename(new, runs.join(EXPIRY))
}
