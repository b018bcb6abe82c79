//! Puts a received copy in its volume's place once the transfer is complete.

use mill_model::{Timestamp, VolumeId};

use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

/// It makes one attempt, because each later mount does the same.
pub(crate) struct Installation(Option<Operation>);

impl Installation {
    pub(crate) const fn new(id: VolumeId, stamp: Timestamp) -> Self {
        Self(Some(Operation::Storage(id, StorageOperation::Install(stamp))))
    }
}

impl Procedure for Installation {
    fn next(&mut self, _: &Context<'_>) -> Result<Next, OperationError> {
        Ok(self.0.take().map_or(Next::Done, Next::Run))
    }

    fn finish(&mut self, _: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        Recovery::Continue
    }
}
