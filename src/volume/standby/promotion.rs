//! Completes a failover or a move with this node's standby copies, once they have their last sync.

use mill_fsm::DataCommand;
use mill_fsm::transfer::{TransferState, TransferStep};
use mill_model::{TransferId, VolumeId};

use super::target_of;
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply, StandbyTarget, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Promotion {
    id: TransferId,
    step: Step,
}

enum Step {
    /// Waits for the last sync, and then catches up. An old state may lack the commit of a journal.
    Wait,
    /// Holds the copies, and how many of them have their last sync.
    Settle(Vec<(VolumeId, StandbyTarget)>, usize),
    Fail(String),
}

impl Promotion {
    pub(crate) const fn new(id: TransferId) -> Self {
        Self { id, step: Step::Wait }
    }

    /// `None` while another sync may follow.
    fn targets(&self, Context { cluster, .. }: &Context<'_>) -> Option<Vec<(VolumeId, StandbyTarget)>> {
        let transfer = cluster.transfers.get(&self.id).filter(|it| cluster.awaits_standby_node(it))?;
        transfer.volume_ids().map(|id| target_of(cluster, &id).map(|target| (id, target))).collect()
    }
}

impl Procedure for Promotion {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let Some(transfer) = context.cluster.transfers.get(&self.id) else { return Ok(Next::Done) };
        let advance = |step| Operation::write(DataCommand::AdvanceTransfer(self.id, step));
        Ok(Next::Run(match &self.step {
            Step::Wait if self.targets(context).is_none() => {
                return Ok(Next::Wait("waiting for the last sync"));
            }
            Step::Wait => Operation::CatchUp,
            Step::Settle(targets, settled) => match targets.get(*settled) {
                Some((id, target)) => {
                    Operation::Storage(id.clone(), StorageOperation::SettleStandby(*target))
                }
                None => advance(TransferStep::Complete {
                    paused_at: if let TransferState::Paused { at } = transfer.state {
                        Some(at)
                    } else {
                        None
                    },
                    bytes: transfer.bytes,
                }),
            },
            Step::Fail(reason) => advance(TransferStep::Fail(reason.clone())),
        }))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        match (&mut self.step, reply) {
            (Step::Wait, _) => {
                self.step = self.targets(context).map_or(Step::Wait, |all| Step::Settle(all, 0));
            }
            (Step::Settle(_, settled), Reply::Found(true)) => *settled += 1,
            (Step::Settle(..), Reply::Found(false)) => {
                return Err(OperationError::failed("the standby copy is missing from its disk"));
            }
            _ => self.step = Step::Wait,
        }
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        if error.is_transient() {
            self.step = Step::Wait;
            return Recovery::Backoff;
        }
        self.step = Step::Fail(context.reason(error));
        Recovery::Continue
    }

    fn interrupt(&mut self, context: &Context<'_>) -> bool {
        let is_outdated =
            matches!(&self.step, Step::Settle(all, _) if self.targets(context).as_ref() != Some(all));
        if is_outdated {
            self.step = Step::Wait;
        }
        is_outdated
    }
}
