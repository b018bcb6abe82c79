//! Makes the last pass of a copy while the writers of its volumes are paused. A database opens such a copy as it does its files
//! after a power loss.
//!
//! # Why
//! The state doesn't show a container at once, and one may start and end between two listings. So the node counts the writers
//! that it starts with the volumes, and data counts only if that number hasn't changed while it was read.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_model::{AllocId, ContainerName, VolumeId};

use crate::context::Context;
use crate::operation::{Operation, Reply, WriterOperation};
use crate::runner::Next;

/// Notices whether a writer is started with some volumes.
pub(crate) struct StartWatch {
    volumes: BTreeSet<VolumeId>,
    step: WatchStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchStep {
    /// Holds the uptime from which it is tried.
    Count(Duration),
    /// After this, the state has the alloc of each container that was counted.
    CatchUp(u64),
    Watching(u64),
}

pub(crate) struct PausedPass {
    watch: StartWatch,
    step: Step,
    /// Uptime at which the writers were listed, just before their pause.
    listed_at: Duration,
    pause: Duration,
}

enum Step {
    BeginWatch,
    ListWriters,
    Freeze(Vec<ContainerName>),
    Pass,
    Thaw,
    CheckStarts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The copy has the data of one instant.
    Intact,
    /// A writer has started, ended or run during the pass.
    Disturbed,
}

impl StartWatch {
    pub(crate) const fn new(volumes: BTreeSet<VolumeId>) -> Self {
        Self { volumes, step: WatchStep::Count(Duration::ZERO) }
    }

    /// Returns the next step of beginning the watch. Once it has begun, returns the operation for [`Self::is_quiet`].
    pub(crate) fn next(&self, context: &Context<'_>) -> Next {
        match self.step {
            WatchStep::Count(from) if context.uptime < from => {
                Next::WaitUntil("waiting for a container to start", from)
            }
            WatchStep::Count(_) | WatchStep::Watching(_) => {
                Next::Run(Operation::Writers(WriterOperation::CountStarts(self.volumes.clone())))
            }
            WatchStep::CatchUp(_) => Next::Run(Operation::CatchUp),
        }
    }

    /// Returns true once the watch has begun.
    pub(crate) fn finish(&mut self, context: &Context<'_>, reply: &Reply) -> bool {
        self.step = match (self.step, reply) {
            (WatchStep::Count(_), Reply::Starts(Some(starts))) => WatchStep::CatchUp(*starts),
            (WatchStep::Count(_), _) => WatchStep::Count(context.uptime + context.timings.readiness_look),
            (WatchStep::CatchUp(starts) | WatchStep::Watching(starts), _) => WatchStep::Watching(starts),
        };
        matches!(self.step, WatchStep::Watching(_))
    }

    /// Returns true if no writer was started since the watch began.
    pub(crate) fn is_quiet(&self, reply: &Reply) -> bool {
        matches!(reply, Reply::Starts(Some(starts)) if self.step == WatchStep::Watching(*starts))
    }
}

impl PausedPass {
    pub(crate) const fn new(volumes: BTreeSet<VolumeId>) -> Self {
        Self {
            watch: StartWatch::new(volumes),
            step: Step::BeginWatch,
            listed_at: Duration::ZERO,
            pause: Duration::ZERO,
        }
    }

    /// `pass` is the operation that copies the last changes.
    pub(crate) fn next(&self, context: &Context<'_>, pass: Operation) -> Next {
        let volumes = &self.watch.volumes;
        Next::Run(Operation::Writers(match &self.step {
            Step::BeginWatch | Step::CheckStarts => return self.watch.next(context),
            Step::Pass => return Next::Run(pass),
            Step::ListWriters => WriterOperation::ListRunning(writers(context.cluster, volumes)),
            Step::Freeze(containers) => WriterOperation::Freeze(containers.clone()),
            Step::Thaw => WriterOperation::Thaw,
        }))
    }

    /// Returns the time for which the writers were paused, including the calls that paused and resumed them.
    pub(crate) const fn pause(&self) -> Duration {
        self.pause
    }

    pub(crate) const fn is_copying(&self) -> bool {
        matches!(self.step, Step::Pass)
    }

    pub(crate) fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Option<Outcome> {
        self.step = match (&self.step, reply) {
            (Step::BeginWatch, reply) if self.watch.finish(context, &reply) => Step::ListWriters,
            (Step::BeginWatch, _) => Step::BeginWatch,
            (Step::ListWriters, Reply::Containers(running)) => {
                self.listed_at = context.uptime;
                Step::Freeze(running)
            }
            (Step::Freeze(_), _) => Step::Pass,
            (Step::Pass, _) => Step::Thaw,
            (Step::Thaw, Reply::Found(true)) => {
                self.pause = context.uptime.saturating_sub(self.listed_at);
                Step::CheckStarts
            }
            (Step::CheckStarts, reply) if self.watch.is_quiet(&reply) => return Some(Outcome::Intact),
            _ => return Some(Outcome::Disturbed),
        };
        None
    }
}

/// Returns the allocs that may write to one of the volumes.
pub(crate) fn writers(cluster: &Cluster, volumes: &BTreeSet<VolumeId>) -> BTreeSet<AllocId> {
    let users = volumes.iter().flat_map(|id| cluster.data_users(id));
    users.filter(|(_, may_write)| *may_write).map(|(alloc, _)| alloc.id.clone()).collect()
}
