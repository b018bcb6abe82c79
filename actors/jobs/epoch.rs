//! Records the beginning of this node's term as the leader (see [`mill_fsm::epoch`]).

use mill_fsm::DataCommand;

use crate::backups::store::lacks_epoch;
use crate::kit::{Job, JobResult};
use crate::member::JobContext;

pub(super) struct EpochRecord(pub(super) JobContext);

impl Job for EpochRecord {
    type Work = DataCommand;

    async fn next(&mut self) -> DataCommand {
        let node = &self.0.node;
        node.until_some(|| {
            let role = *node.published.role.borrow();
            let previous_end = *node.published.previous_term_end.borrow();
            let is_due = role.is_leading && lacks_epoch(node, &node.cluster());
            is_due.then_some(DataCommand::BeginEpoch { term: role.term, previous_end })
        })
        .await
    }

    async fn run(&mut self, begin: DataCommand) -> JobResult {
        self.0.log.propose(begin.into()).await?;
        Ok("recorded this term".to_owned())
    }
}
