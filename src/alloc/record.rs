//! Defines the record of an alloc on the node's disk. A restarted daemon resumes the alloc from it.

use std::sync::Arc;
use std::time::Duration;

use mill_model::ports::Loopback;
use mill_model::{AllocStatus, Ended, Failure, Phase, Timestamp};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::assignment::Assignment;

/// The format that this version writes. Older ones must stay readable: an upgrade restarts no container.
pub const VERSION: u32 = 1;

/// One alloc on disk. Written whole with each change; the driver adds a checksum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub assignment: Arc<Assignment>,
    /// Last reported status: phase, incarnation, failures, ports, last end.
    pub status: AllocStatus,
    /// Its private loopback on this node; `None`: it was taken on where the kernel couldn't map ports, and lives so to
    /// its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loopback: Option<Loopback>,
    /// Reason for ending the container, once that is decided.
    pub ending: Option<StopCause>,
    /// True if the container has received the stop signal. It must not receive a second one, which some programs take
    /// for "at once".
    pub signalled: bool,
    /// Time from the stop signal to SIGKILL, if the order to stop named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<Duration>,
    /// True if the current container may have run. For a task this is recorded before it runs, since a task never
    /// runs twice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub launched: bool,
    /// Start of the current container, by wall time.
    pub started_at: Option<Timestamp>,
    /// Boot of the machine in which the current container was started; empty: it isn't known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub boot: String,
    /// Time by which a task must have ended, by wall time: its timeout continues while the daemon is away.
    pub deadline: Option<Timestamp>,
    /// The phase that it takes on for good once nothing of its containers is left.
    pub last_phase: Option<Phase>,
    /// True if the container didn't end within its grace and is being killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
    /// Processes of the current container that are known to have been killed because memory ran out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub oom_kills: u64,
    /// True if only a mark of the end was written. The alloc's leftovers may still exist then. This field is never
    /// written to disk.
    #[serde(skip)]
    pub marked: bool,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Reason for which Mill ends a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum StopCause {
    /// The leader said so: for good.
    Ordered,
    /// A later run than this one was heard of, so that this one isn't believed: the next incarnation starts at once.
    Restart,
    /// It failed in a way that Mill saw, not the kernel: unhealthy, over its time, no port.
    Failed { failure: Failure },
}

/// Error of decoding a record.
#[derive(Debug, Error)]
pub enum RecordError {
    /// Written by a later version of Mill.
    #[error("the record has format {found}, this version of mill reads up to {VERSION}")]
    Version { found: u32 },
    /// Not what was written.
    #[error("the record can't be read")]
    Form { source: serde_json::Error },
}

#[derive(Deserialize)]
struct Head {
    version: u32,
}

#[derive(Serialize)]
struct VersionedRecord<'a> {
    version: u32,
    #[serde(flatten)]
    record: &'a Record,
}

impl Record {
    /// Returns true if the machine was started again since the container was. `boot` is the present one.
    pub fn is_of_earlier_boot(&self, boot: &str) -> bool {
        !self.boot.is_empty() && !boot.is_empty() && self.boot != boot
    }

    /// Returns the record of an alloc of whose end only the phase could be written.
    #[must_use]
    pub fn over(mut self, phase: Phase) -> Self {
        let failure = (phase == Phase::Failed)
            .then(|| Failure::Runtime { detail: "its exit status couldn't be written to disk".to_owned() });
        let status = &mut self.status;
        status.last_end = Some(Ended {
            incarnation: status.incarnation,
            failure,
            at: status.since,
            code: None,
            overdue: false,
        });
        status.phase = phase;
        status.ailment = None;
        Self { ending: None, signalled: false, last_phase: Some(phase), marked: true, ..self }
    }

    /// The end to mark where the record can't be kept. A task's as soon as it is known: what tells of it otherwise is
    /// its container, which is removed next.
    pub fn end_to_mark(&self) -> Option<Phase> {
        let phase = self.status.phase;
        let end = phase.is_terminal().then_some(phase);
        end.or(self.last_phase.filter(|_| self.assignment.is_task()))
    }

    /// The record as bytes.
    ///
    /// # Errors
    /// None is known for these types; the serializer's own is passed on rather than hidden.
    pub fn encode(&self) -> Result<Vec<u8>, RecordError> {
        let versioned = VersionedRecord { version: VERSION, record: self };
        serde_json::to_vec(&versioned).map_err(|source| RecordError::Form { source })
    }

    /// Reads what [`Record::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are from a later version, or aren't a record.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let form = |source| RecordError::Form { source };
        // The version first: a later format need not look like this one at all.
        let head: Head = serde_json::from_slice(bytes).map_err(form)?;
        if head.version > VERSION {
            return Err(RecordError::Version { found: head.version });
        }
        serde_json::from_slice(bytes).map_err(form)
    }
}
