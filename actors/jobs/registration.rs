//! Writes this node's facts when the state has others: a new version, another size, another address, other devices.

use std::sync::Arc;

use mill_drivers::cdi::Devices as _;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_fsm::{Cluster, Command};
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work, WriteError};
use crate::kit::Crash;
use crate::member::MemberContext;
use crate::raft::ProposeError;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    node.cluster().nodes.get(&node.identity.node)?;
    Some(Box::pin(async move {
        until_outdated(&node).await;
        let facts = node.facts(&node.cluster());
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

/// Waits until the replicated facts differ from the node's own.
async fn until_outdated<O: NodeDrivers>(node: &MemberContext<O>) {
    let is_outdated = |cluster: &Arc<Cluster>| {
        let known = cluster.nodes.get(&node.identity.node);
        known.is_some_and(|known| !known.is_member || known.facts != node.facts(cluster))
    };
    let devices = node.outside.drivers().devices();
    let mut mesh_keys = node.channels.mesh_keys.subscribe();
    loop {
        let known = devices.list();
        tokio::select! {
            biased;
            () = node.until(is_outdated) => return,
            () = devices.changed(&known) => {}
            _ = mesh_keys.changed() => {}
        }
    }
}
