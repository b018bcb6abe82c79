//! Prunes the backup store once a day, where this node leads.
//!
//! Two prunes mustn't run at once, so the work ends when the node stops leading.

use std::sync::Arc;

use mill_control::backups::{prune_due, prune_grace};
use mill_drivers_storage::store::{StoreError, StoreTask};
use mill_fsm::DataCommand;
use mill_fsm::backup::StorePruned;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;

use super::state_backups::while_responsible;
use crate::backups::store::OpenStore;
use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

pub(super) struct StorePrune(pub(super) JobContext);

impl Job for StorePrune {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        node.until_due(|| {
            let cluster = node.cluster();
            node.leads_with_keys(&cluster).then(|| prune_due(&cluster, &node.timings))?
        })
        .await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        let cluster = node.cluster();
        let at = node.now();
        let grace = prune_grace(&cluster, &node.published.down_nodes(&node.timings), at, &node.timings);
        let prune = async {
            let (store, _) = OpenStore::for_writing(node).await?;
            store.run(StoreTask::Prune { grace }, Arc::default()).await
        };
        let result = match while_responsible(node, &cluster, prune).await {
            None => return Ok("cancelled".to_owned()),
            Some(Ok(_)) => Ok("pruned the store"),
            Some(Err(StoreError::AppendOnly)) => Ok("the store is append-only"),
            Some(Err(error)) => Err(error),
        };
        let failure = result.as_ref().err().map(|error| cut(error.to_string(), VOLUME_REASON_CHARS_MAX));
        log.propose(DataCommand::StorePruned(StorePruned { at, failure }).into()).await?;
        result
            .map(str::to_owned)
            .map_err(|error| JobError::because("the backup store can't be pruned", &error))
    }
}
