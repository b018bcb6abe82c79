//! Raises the level of the log once the binary of every member knows a higher one (docs/architecture.md).

use std::sync::Arc;

use mill_fsm::Command;
use mill_fsm::level::LEVEL;
use mill_model::NodeId;
use tracing::info;

use crate::kit::{Job, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct LevelUpgrade(pub(super) JobContext);

impl Job for LevelUpgrade {
    type Work = u32;

    async fn next(&mut self) -> u32 {
        self.0.node.until_some(|| higher_level(&self.0.node)).await
    }

    async fn run(&mut self, level: u32) -> JobResult {
        let JobContext { node, log } = &self.0;
        info!(
            from = node.cluster().level,
            to = level,
            "all nodes are upgraded, enabling the new version's features"
        );
        log.propose(Command::RaiseLevel(level)).await?;
        Ok(format!("raised the log format to {level}"))
    }
}

fn higher_level(node: &MemberContext) -> Option<u32> {
    let cluster = node.cluster();
    let seen = Arc::clone(&node.channels.seen.borrow());
    let level = |id: &NodeId| {
        if *id == node.identity.node {
            Some(LEVEL)
        } else {
            seen.get(id)?.told.as_ref().map(|told| told.level)
        }
    };
    // An unknown level, `None`, is the least.
    let level = cluster.nodes.keys().map(level).min().flatten();
    level.filter(|level| *level > cluster.level && node.is_leading())
}
