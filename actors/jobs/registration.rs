//! Writes this node's facts when the state has others: a new version, another size, another address.

use std::sync::Arc;

use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::Command;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work, WriteError};
use crate::kit::Crash;
use crate::member::MemberContext;
use crate::raft::ProposeError;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let facts = node.facts(&cluster);
    cluster.nodes.get(&facts.id).filter(|known| !known.is_member || known.facts != facts)?;
    Some(Box::pin(async move {
        match log.write(Command::RegisterNode(facts)).await {
            Ok(_) => {}
            Err(error @ WriteError::Refused(ProposeError::Rejected(_))) => {
                warn!(error = %Crash::from(error), "this node could not say what it is");
                // It would be refused again, until the state changes.
                let _ = node.published.cluster.subscribe().changed().await;
            }
            Err(error) => {
                info!(why = %error, "this node could not say what it is; another attempt follows");
                sleep(node.timings.leader_round).await;
            }
        }
    }))
}
