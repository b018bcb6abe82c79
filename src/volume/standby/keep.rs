//! Serves one connection of the node whose volume has its standby copy here. After a failure that node connects again.

use mill_fsm::standby::Standby;
use mill_model::{NodeId, Timestamp, VolumeId};

use super::target_of;
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Keeper {
    id: VolumeId,
    from: NodeId,
    /// The serial of the connection's first sync.
    serial: u64,
    step: Step,
}

#[derive(Clone, Copy)]
enum Step {
    /// An old state may lack the commit of a journal, which would then be dropped.
    CatchUp,
    Check,
    /// Holds the stamp of the copy.
    Serve(Timestamp),
    Done,
}

impl Keeper {
    pub(crate) const fn new(id: VolumeId, from: NodeId, serial: u64) -> Self {
        Self { id, from, serial, step: Step::CatchUp }
    }

    /// `None` unless this node should take the other node's changes.
    fn standby<'a>(&self, Context { cluster, node, .. }: &Context<'a>) -> Option<&'a Standby> {
        let volume = cluster.volumes.get(&self.id).filter(|volume| volume.node == self.from)?;
        let is_promoted = cluster.transfer_of(&self.id).is_some_and(|it| cluster.awaits_standby_node(it));
        volume.standby.as_ref().filter(|standby| standby.node == *node && !is_promoted)
    }
}

impl Procedure for Keeper {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        // Former data must be out of the way before the copy can take its place.
        let has_leftover =
            context.cluster.leftovers.iter().any(|it| it.node == context.node && it.volume == self.id);
        let is_current = self.standby(context).is_some_and(|standby| standby.serial == self.serial);
        Ok(match (self.step, target_of(context.cluster, &self.id)) {
            (Step::CatchUp, _) => Next::Run(Operation::CatchUp),
            (Step::Check, Some(target)) if is_current && !has_leftover => {
                self.step = Step::Serve(target.copy.stamp);
                Next::Run(Operation::KeepStandby { volume: self.id.clone(), target, serial: self.serial })
            }
            _ => Next::Done,
        })
    }

    fn finish(&mut self, _: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        self.step = if matches!(self.step, Step::CatchUp) { Step::Check } else { Step::Done };
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        self.step = Step::Done;
        Recovery::Continue
    }

    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let is_over = matches!(self.step, Step::Serve(stamp) if self.standby(context).is_none_or(|it| it.stamp != stamp));
        if is_over {
            self.step = Step::Done;
        }
        is_over
    }
}
