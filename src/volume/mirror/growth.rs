//! Enlarges a volume on both nodes while its mirror stays in sync (see `mill_fsm::mirror::Growth`).
//!
//! # Why
//! Each of these operations waits while the device is frozen. So they run beside [`super::side`], which ends a freeze.

use std::time::Duration;

use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::{Growth, GrowthPhase, Mirror, MirrorCommand};
use mill_model::VolumeId;
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::mirror::MirrorCopy;

use super::{MirrorOperation, VolumeUse};
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// The pause after a failure, and between two measurements while the secondary can't follow. The volume is filling meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Enlargement {
    id: VolumeId,
    step: Step,
}

enum Step {
    /// An old state may give this node a role that it has lost.
    CatchUp,
    Choose,
    /// The running operation leads to this, if it succeeds.
    Working(Growth),
    Report(Growth),
    Rest(Duration),
}

/// Lists the volumes of this node's mirrors that have yet to grow.
pub(super) fn due_volumes<'a>(context: &Context<'a>) -> impl Iterator<Item = VolumeId> + 'a {
    let Context { cluster, node, .. } = *context;
    let is_ready = move |mirror: &&Mirror| {
        cluster.level >= MIRROR_CHANGES && mirror.pair.has(node) && mirror.is_in_sync()
    };
    cluster.mirrors.values().filter(is_ready).flat_map(move |mirror| {
        mirror.volume_ids().filter(move |id| cluster.coming_size(mirror, id).is_some())
    })
}

impl Enlargement {
    pub(super) const fn new(id: VolumeId) -> Self {
        Self { id, step: Step::CatchUp }
    }

    /// Returns this node's next operation, and its outcome. `None` if it is the other node's turn.
    fn choose(&self, context: &Context<'_>) -> Option<(MirrorOperation, Growth)> {
        let mirror = context.cluster.mirror_of(&self.id)?;
        let present = self.present(context);
        let size = present.map(|it| it.size).or_else(|| context.cluster.coming_size(mirror, &self.id))?;
        let copy = MirrorCopy { size, ..context.cluster.mirror_copy(mirror, self.id.clone(), context.node) };

        let is_primary = mirror.pair.primary == context.node;
        let (operation, phase) = match (present.map(|growth| &growth.phase), is_primary) {
            (None, true) => (MirrorOperation::Reserve(copy), GrowthPhase::Reserved),
            (Some(GrowthPhase::Reserved | GrowthPhase::Refused(_)), false) => {
                (MirrorOperation::Resize(copy), GrowthPhase::Resized)
            }
            (Some(GrowthPhase::Resized), true) => (MirrorOperation::Expand(copy.volume), GrowthPhase::Done),
            (Some(GrowthPhase::Refused(_)), true) => {
                (MirrorOperation::Measure(vec![copy.volume]), GrowthPhase::Alone)
            }
            _ => return None,
        };
        Some((operation, Growth { size, phase }))
    }

    fn present<'a>(&self, context: &Context<'a>) -> Option<&'a Growth> {
        context.cluster.mirror_of(&self.id)?.volumes.get(&self.id.name)?.growth.as_ref()
    }
}

impl Procedure for Enlargement {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        Ok(match &self.step {
            Step::CatchUp => Next::Run(Operation::CatchUp),
            Step::Report(growth) => Next::Run(Operation::write(MirrorCommand::AdvanceGrowth {
                volume: self.id.clone(),
                node: context.node,
                growth: growth.clone(),
            })),
            Step::Rest(until) if context.uptime < *until => Next::WaitUntil("scheduled", *until),
            Step::Choose | Step::Working(_) | Step::Rest(_) => match self.choose(context) {
                Some((operation, outcome)) => {
                    self.step = Step::Working(outcome);
                    Next::Run(Operation::Mirror(operation))
                }
                None => Next::Wait("waiting for the other node"),
            },
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        let rest = Step::Rest(context.uptime + RETRY_AFTER);
        self.step = match (std::mem::replace(&mut self.step, Step::Choose), reply) {
            // A full database is worse than one copy.
            (Step::Working(alone), Reply::Uses(uses)) => {
                let mut percents = uses.iter().filter_map(VolumeUse::percent_full);
                if percents.any(|it| it >= VOLUME_NEARLY_FULL_PERCENT) { Step::Report(alone) } else { rest }
            }
            (Step::Working(outcome), _) => Step::Report(outcome),
            (Step::Report(Growth { phase: GrowthPhase::Refused(_), .. }), _) => rest,
            _ => Step::Choose,
        };
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        let is_refused = |growth: &Growth| matches!(growth.phase, GrowthPhase::Refused(_));
        let failed = std::mem::replace(&mut self.step, Step::CatchUp);
        // The reason has the free space, which changes all the time, and each report is an entry in the log.
        if let Step::Working(Growth { size, phase: GrowthPhase::Resized }) = failed
            && !self.present(context).is_some_and(is_refused)
        {
            self.step = Step::Report(Growth { size, phase: GrowthPhase::Refused(context.reason(error)) });
            return Recovery::Continue;
        }
        Recovery::Backoff
    }

    fn backoff(&self, _: &Context<'_>, failures: u32) -> Duration {
        RETRY_AFTER * failures.min(5)
    }
}
