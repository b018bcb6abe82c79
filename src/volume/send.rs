//! Serves one connection of the node that a volume moves to. After a failure that node connects again.

use mill_model::{NodeId, VolumeId};

use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Sender {
    id: VolumeId,
    to: NodeId,
    step: Step,
}

#[derive(PartialEq)]
enum Step {
    /// An old state could name data that a restore has replaced since.
    CatchUp,
    Send,
    Done,
}

impl Sender {
    pub(crate) const fn new(id: VolumeId, to: NodeId) -> Self {
        Self { id, to, step: Step::CatchUp }
    }

    fn is_moving(&self, context: &Context<'_>) -> bool {
        let transfer = context.cluster.transfer_of(&self.id);
        transfer.is_some_and(|transfer| transfer.from() == Some(context.node) && transfer.to == self.to)
    }
}

impl Procedure for Sender {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let volume = context.cluster.volumes.get(&self.id);
        Ok(match (&self.step, volume) {
            (Step::CatchUp, _) => Next::Run(Operation::CatchUp),
            (Step::Send, Some(volume)) => Next::Run(Operation::Send {
                volume: self.id.clone(),
                stamp: volume.stamp(),
                was_synced: context.cluster.was_synced(&self.id),
            }),
            _ => Next::Done,
        })
    }

    fn finish(&mut self, _: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        self.step = if self.step == Step::CatchUp { Step::Send } else { Step::Done };
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        self.step = Step::Done;
        Recovery::Continue
    }

    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let is_over = self.step == Step::Send && !self.is_moving(context);
        if is_over {
            self.step = Step::Done;
        }
        is_over
    }
}
