//! Prunes the backup store once a day, where this node leads.
//!
//! Two prunes mustn't run at once, so the work ends when the node stops leading.

use std::sync::Arc;

use mill_control::backups::{prune_due, prune_grace};
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::Seal as _;
use mill_drivers::store::{StoreError, StoreTask};
use mill_fsm::DataCommand;
use mill_fsm::backup::StorePruned;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use tokio::time::sleep;
use tracing::warn;

use super::state_backups::while_responsible;
use super::{Log, Work, wait_until};
use crate::backups::store::OpenStore;
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let is_able =
        node.is_leading() && node.follows_keys(&cluster) && !node.outside.drivers().seal().is_sealed();
    let due = prune_due(&cluster, &node.timings).filter(|_| is_able)?;
    let at = node.now();
    if due > at {
        return Some(wait_until(&node, cluster, due));
    }
    Some(Box::pin(async move {
        let drivers = node.outside.drivers();
        let grace = prune_grace(&cluster, &node.published.down_nodes(&node.timings), at, &node.timings);
        let prune = async {
            let store = OpenStore::of(&cluster, drivers.stores(), drivers.seal())?;
            store.run(StoreTask::Prune { grace }, Arc::default()).await
        };
        let failure = match while_responsible(&node, &cluster, prune).await {
            None => return,
            Some(Ok(_) | Err(StoreError::AppendOnly)) => None,
            Some(Err(error)) => {
                warn!(%error, "the backup store can't be pruned");
                Some(cut(error.to_string(), VOLUME_REASON_CHARS_MAX))
            }
        };
        drop(log.propose(DataCommand::StorePruned(StorePruned { at, failure }).into()).await);
        sleep(node.timings.leader_round).await;
    }))
}
