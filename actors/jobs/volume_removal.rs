//! Removes the data of this node's deleted volumes and the copies that transfers left over, one at a time,
//! then has the cluster forget each.

use std::sync::Arc;

use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_fsm::{Command, DataCommand};
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work};
use crate::kit::Crash;
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let mut deleted = cluster.volumes.iter().filter(|(_, volume)| volume.is_deleted && volume.disk.is_none());
    let deleted = deleted
        .find(|(_, volume)| volume.node == node.identity.node)
        .map(|(id, volume)| (id.clone(), volume.stamp()));
    let is_at_hand = |id| {
        cluster.disk(id).is_none_or(|(volume, _)| {
            volume.is_in_place() && node.outside.drivers().volumes().disks().contains_key(id)
        })
    };
    let leftover =
        cluster.leftovers.iter().find(|it| it.node == node.identity.node && is_at_hand(&it.volume)).cloned();
    if deleted.is_none() && leftover.is_none() {
        return None;
    }
    Some(Box::pin(async move {
        let volumes = node.outside.drivers().volumes();
        let remove = async {
            if let Some(leftover) = leftover {
                volumes.discard(&leftover.volume, leftover.stamp).await?;
                info!(volume = %leftover.volume, "removed a copy of a volume that a transfer left over");
                log.write(DataCommand::ForgetLeftover(leftover).into()).await?;
            }
            if let Some((id, stamp)) = deleted {
                volumes.remove(&id, stamp).await?;
                info!(volume = %id, "removed a deleted volume with its data");
                log.write(Command::ForgetVolume(id)).await?;
            }
            Ok::<_, Crash>(())
        };
        if let Err(error) = remove.await {
            warn!(%error, "the data of a volume can't be removed; another attempt follows");
            sleep(node.timings.leader_round).await;
        }
    }))
}
