//! Stops the devices of copies that no mirror of this node has any more.

use std::time::Duration;

use mill_model::{Timestamp, VolumeId};

use super::{MirrorOperation, MirrorTask};
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// An abandoned copy keeps its mark until it is removed. The next run notices that, and nothing waits for it.
const REPEAT_AFTER: Duration = Duration::from_secs(10 * 60);

pub(super) struct Cleanup {
    operation: MirrorOperation,
    step: Step,
}

enum Step {
    /// An old state may lack a mirror that is in use.
    CatchUp,
    Run,
    Rest(Duration),
}

/// Returns the task for a marked copy with this stamp. `None` if a mirror of this node has it.
pub(super) fn due_task(context: &Context<'_>, id: &VolumeId, stamp: Option<Timestamp>) -> Option<MirrorTask> {
    let cluster = context.cluster;
    if !cluster.is_bootstrapped() {
        return None;
    }
    let volume = cluster.volumes.get(id);
    let is_current = volume.is_some_and(|it| it.stamp() == stamp);
    if is_current && cluster.mirror_of(id).is_some_and(|mirror| mirror.pair.has(context.node)) {
        return None;
    }

    // The data from before a restore stays whole, so that the restore can be undone.
    let is_replaced_here = || {
        let mut transfers = cluster.transfers.values().filter(|it| it.has(id) && !it.changes_node());
        transfers
            .any(|it| !it.is_failover() && volume.is_some_and(|volume| volume.stamp() == Some(it.stamp())))
    };
    let is_own = volume.is_some_and(|it| it.node == context.node) && (is_current || is_replaced_here());
    Some(if is_own { MirrorTask::Dissolve(id.clone()) } else { MirrorTask::Abandon(id.clone()) })
}

impl Cleanup {
    pub(super) const fn new(operation: MirrorOperation) -> Self {
        Self { operation, step: Step::CatchUp }
    }
}

impl Procedure for Cleanup {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        Ok(match self.step {
            Step::CatchUp => Next::Run(Operation::CatchUp),
            Step::Rest(until) if context.uptime < until => Next::WaitUntil("stopped", until),
            Step::Run | Step::Rest(_) => Next::Run(Operation::Mirror(self.operation.clone())),
        })
    }

    fn finish(&mut self, context: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        self.step = match self.step {
            Step::CatchUp => Step::Run,
            Step::Run | Step::Rest(_) => Step::Rest(context.uptime + REPEAT_AFTER),
        };
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        Recovery::Backoff
    }
}
