//! Removes the data of this node's deleted volumes, one at a time, then has the cluster forget each.

use std::sync::Arc;

use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_fsm::Command;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work};
use crate::kit::Crash;
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let mut deleted = cluster.volumes.iter().filter(|(_, volume)| volume.is_deleted);
    let (id, volume) = deleted.find(|(_, volume)| volume.node == node.identity.node)?;
    let (id, stamp) = (id.clone(), volume.stamp());
    Some(Box::pin(async move {
        let remove = async {
            node.outside.drivers().volumes().remove(&id, stamp).await?;
            info!(volume = %id, "removed a deleted volume with its data");
            Ok::<_, Crash>(log.write(Command::ForgetVolume(id)).await?)
        };
        if let Err(error) = remove.await {
            warn!(%error, "a deleted volume can't be removed; another attempt follows");
            sleep(node.timings.leader_round).await;
        }
    }))
}
