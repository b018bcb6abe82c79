//! One alloc's life as its node reports it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::advice::Advice;
use crate::failure::Failure;
use crate::names::{AllocId, Incarnation};
use crate::ports::MappedPort;
use crate::time::Timestamp;

/// State of an alloc in its life cycle.
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Decided, not yet begun on a node.
    #[default]
    Pending,
    /// Its image is on the way.
    Pulling,
    /// Its container is being made.
    Starting,
    /// Its container runs; no check has succeeded yet.
    Running,
    /// Its check succeeds: it may have traffic.
    Healthy,
    /// Its check fails: it must have none.
    Unhealthy,
    /// Told to stop, not yet ended.
    Stopping,
    /// Ended; the next incarnation starts after a pause.
    Waiting,
    /// Ended as wanted, for good. A task that exited with 0 too.
    Stopped,
    /// Ended otherwise, for good on this node.
    Failed,
    /// Its node is down: nothing is known.
    Lost,
    /// It has exited, and its restart policy doesn't start it again. It stays so until it is replaced.
    Completed,
}

impl Phase {
    /// Returns true if the alloc will never run again on its node.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Stopped | Self::Failed)
    }

    /// Returns true if a container of the alloc may exist.
    pub const fn may_run(self) -> bool {
        matches!(
            self,
            Self::Starting | Self::Running | Self::Healthy | Self::Unhealthy | Self::Stopping | Self::Lost
        )
    }
}

crate::every!(
    Phase: Pending, Pulling, Starting, Running, Healthy, Unhealthy, Stopping, Waiting, Stopped, Failed, Lost, Completed
);

impl Phase {
    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::Pending => Advice::mend(
                "the alloc is placed, but its node hasn't started it yet",
                "if this lasts more than a few seconds, check the node with `mill nodes`",
            ),
            Self::Pulling => Advice::mend(
                "the node is pulling the image",
                "`mill why NAME` shows the progress and any errors",
            ),
            Self::Starting => Advice::fine("the container is being created"),
            Self::Running => Advice::mend(
                "the container is running, and receives no traffic until a health check passes",
                "if this persists, `mill why NAME` shows the result of the health check",
            ),
            Self::Healthy => Advice::fine("the replica is healthy, and receives traffic"),
            Self::Unhealthy => Advice::mend(
                "the health check is failing: traffic goes to healthy replicas, and `lifecycle` and `on-failure` decide whether this one is restarted",
                "`mill why NAME` shows the result of the health check",
            ),
            Self::Stopping => Advice::fine(
                "the container was sent its stop signal, and gets SIGKILL after the grace period",
            ),
            Self::Waiting => Advice::mend(
                "the container exited, and will be restarted after a delay that grows to one minute",
                "`mill why NAME` shows the exit reason and the last log lines",
            ),
            Self::Stopped => Advice::fine(
                "the alloc was stopped as requested, or the task exited with code 0; it won't be restarted",
            ),
            Self::Failed => Advice::mend(
                "the alloc failed, and won't be restarted",
                "`mill why NAME` shows the reason, and `mill logs NAME --all` the logs",
            ),
            Self::Completed => Advice::fine(
                "the container exited, and `restart` or `max-restarts` says that it isn't restarted",
            ),
            Self::Lost => Advice::mend(
                "the node is down, so the container's state is unknown",
                "bring the node back, so that it can report the state of its containers",
            ),
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Pulling => "pulling",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
            Self::Waiting => "waiting",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Lost => "lost",
            Self::Completed => "completed",
        })
    }
}

/// The end of one incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ended {
    /// Number of the incarnation.
    pub incarnation: Incarnation,
    /// Reason of the end. `None` if Mill stopped the alloc, or a task exited with 0.
    pub failure: Option<Failure>,
    /// Time of the exit, by the node's clock.
    pub at: Timestamp,
    /// Exit code of the program, as a shell reports it (128 + n for signal n), also if the program was told to stop.
    /// `None` if it never ran, or its end wasn't seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<u8>,
    /// True if the program didn't end within its grace after the stop signal, and was killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
}

impl Ended {
    /// Describes an end that needs attention.
    pub fn complaint(&self) -> Option<String> {
        let overdue = "didn't stop within its grace period and was killed";
        match (&self.failure, self.overdue) {
            (None, false) => None,
            (None, true) => Some(overdue.to_owned()),
            (Some(failure), false) => Some(failure.to_string()),
            (Some(failure), true) => Some(format!("{failure}; it {overdue}")),
        }
    }
}

/// All that the owner of an alloc says about it. A later status replaces an earlier one whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllocStatus {
    /// Id of the alloc.
    pub id: AllocId,
    /// Its current or last run; 0 before the first.
    pub incarnation: Incarnation,
    /// Counted up by the owner with each change, so that a late report is told from a new one.
    pub revision: u64,
    /// Phase of the alloc's life cycle.
    pub phase: Phase,
    /// Since when, by the node's clock.
    pub since: Timestamp,
    /// Failures in a row without ten minutes of health between them.
    pub failures: u32,
    /// True if the node has given the alloc up. The leader should then place its successor elsewhere.
    pub given_back: bool,
    /// Its mapped ports, in the order of the config. Empty before the first start.
    pub ports: Vec<MappedPort>,
    /// End of its last incarnation.
    pub last_end: Option<Ended>,
    /// Current problem of the alloc: the check's result that made it unhealthy, the reason why it takes longer than
    /// usual to become healthy, the reason why its node can't begin with it, or the want of memory for which the kernel
    /// killed one of its processes. Later checks don't change this value, because each report of a node is a log entry.
    #[serde(default)]
    pub ailment: Option<Failure>,
}

impl AllocStatus {
    /// Returns the failure with which its last incarnation ended.
    pub fn last_failure(&self) -> Option<&Failure> {
        self.last_end.as_ref()?.failure.as_ref()
    }

    /// Returns true if its program has failed, and `max-restarts` keeps it from being restarted.
    pub fn is_out_of_restarts(&self) -> bool {
        self.phase == Phase::Completed && self.last_failure().is_some()
    }

    /// Returns true if its program runs or has run.
    pub fn has_started(&self) -> bool {
        let is_up =
            matches!(self.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Completed);
        is_up || self.last_failure().is_some_and(Failure::is_crash)
    }

    /// Returns the status of an alloc that nothing was reported of yet.
    pub const fn pending(id: AllocId, since: Timestamp) -> Self {
        Self {
            id,
            incarnation: Incarnation(0),
            revision: 0,
            phase: Phase::Pending,
            since,
            failures: 0,
            given_back: false,
            ports: vec![],
            last_end: None,
            ailment: None,
        }
    }
}
