//! Raises the level of the log once the binary of every member knows a higher one (docs/architecture.md).

use std::sync::Arc;

use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::Command;
use mill_fsm::level::LEVEL;
use mill_model::NodeId;
use tokio::time::sleep;
use tracing::info;

use super::{Log, Work};
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let (cluster, seen) = (node.cluster(), Arc::clone(&node.channels.seen.borrow()));
    let level = |id: &NodeId| match *id == node.identity.node {
        true => Some(LEVEL),
        false => seen.get(id)?.told.as_ref().map(|told| told.level),
    };
    // An unknown level, `None`, is the least.
    let level = cluster.nodes.keys().map(level).min().flatten();
    let level = level.filter(|level| *level > cluster.level && node.is_leading())?;
    info!(from = cluster.level, to = level, "all nodes are upgraded, enabling the new version's features");
    Some(Box::pin(async move {
        if log.propose(Command::RaiseLevel(level)).await.is_err() {
            sleep(node.timings.leader_round).await;
        }
    }))
}
