//! Removes the data of this node's deleted volumes and the copies that transfers left over, one at a time,
//! then has the cluster forget each. Data that an import or a restore has replaced is kept until it expires.

use std::sync::Arc;
use std::time::Duration;

use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_fsm::transfer::Transfer;
use mill_fsm::{Command, DataCommand};
use mill_model::TransferId;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work};
use crate::kit::Crash;
use crate::member::MemberContext;

/// Interval for removing expired copies. It is short beside the day for which they are kept, and rarely wakes an idle node.
const EXPIRE_EVERY: Duration = Duration::from_secs(10 * 60);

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
                // After a move, the same data is on the volume's new node.
                if let Some(volume) =
                    cluster.volumes.get(&leftover.volume).filter(|it| it.node == leftover.node)
                {
                    let stamp = volume.copied_at.unwrap_or_default();
                    // Volumes that were restored together get one time, by which a revert finds them all.
                    let transfer =
                        cluster.transfers.get(&TransferId(stamp.0)).filter(|it| it.volumes.len() > 1);
                    let at = transfer.and_then(Transfer::ended_at).unwrap_or_else(|| node.now());
                    // The clock of the node that began the transfer may be ahead.
                    let at = at.max(stamp);
                    volumes.keep_replaced(&leftover.volume, leftover.stamp, at).await?;
                }
                volumes.discard(&leftover.volume, leftover.stamp).await?;
                info!(volume = %leftover.volume, "cleaned up after a transfer of a volume");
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

#[expect(clippy::unnecessary_wraps, reason = "all jobs have this signature")]
pub(super) fn plan_expiry<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    Some(Box::pin(async move {
        let volumes = node.outside.drivers().volumes();
        let copies = volumes.replaced().await.unwrap_or_default();
        for copy in copies.iter().filter(|copy| copy.expires_at() <= node.now()) {
            match volumes.remove_replaced(copy).await {
                Ok(()) => info!(volume = %copy.volume, "removed replaced data that has expired"),
                Err(error) => {
                    warn!(volume = %copy.volume, %error, "expired data can't be removed; another attempt follows");
                }
            }
        }
        sleep(EXPIRE_EVERY).await;
    }))
}
