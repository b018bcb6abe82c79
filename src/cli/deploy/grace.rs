//! Defines the option for the time in which a container may stop.

use std::time::Duration;

use clap::Args;

/// The option of commands that stop containers.
#[derive(Debug, Default, Clone, Copy, Args)]
pub(crate) struct GraceOption {
    /// Seconds from the stop signal to SIGKILL (default: the service's grace period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u32>,
}

impl GraceOption {
    pub(crate) fn get(self) -> Option<Duration> {
        self.timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}
