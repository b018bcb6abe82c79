//! Gives this node the volumes of removed nodes whose data it has, as a machine has that joins again with its disk.

use std::sync::Arc;

use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_fsm::Command;
use mill_fsm::level::SHARED_VOLUMES;
use mill_fsm::volume::Volume;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work};
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let (cluster, here) = (node.cluster(), node.identity.node);
    let name = &cluster.nodes.get(&here).filter(|_| cluster.level >= SHARED_VOLUMES)?.facts.name;
    // Without a stamp only the node's name says whose data it is.
    let may_be_here = |volume: &Volume| {
        volume.disk.is_none()
            && !cluster.nodes.contains_key(&volume.node)
            && (volume.is_stamped || volume.node_name == *name)
    };
    let lost = cluster.volumes.iter().filter(|(_, volume)| may_be_here(volume));
    let lost: Vec<_> = lost.map(|(id, volume)| (id.clone(), volume.stamp())).collect();
    lost.first()?;
    Some(Box::pin(async move {
        for (id, stamp) in lost {
            let has = node.outside.drivers().volumes().has(&id, stamp).await.inspect_err(|error| {
                warn!(volume = %id, error = error_chain(error), "this node can't tell whether it has a lost volume's data");
            });
            if has.unwrap_or(false) {
                match log.write(Command::AdoptVolume { id: id.clone(), node: here }).await {
                    Ok(_) => info!(volume = %id, "found the data of a volume whose node was removed"),
                    Err(error) => {
                        warn!(volume = %id, %error, "a volume can't be adopted; another attempt follows");
                    }
                }
            }
        }
        sleep(node.timings.leader_round).await;
    }))
}
