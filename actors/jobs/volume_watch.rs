//! Keeps the room of this node's volumes reserved, and logs once when one fills up, is damaged, or is well again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_api::status::Alarm;
use mill_api::volumes::alarm;
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::volumes::Volumes as _;
use mill_model::VolumeId;
use mill_model::volume::percent_full;
use tracing::{info, warn};

use super::{Log, Work};
use crate::member::MemberContext;

/// Looks at the volumes whenever the node has measured its containers, for as long as it has any with a size.
pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    sized_volumes(&node)?;
    Some(Box::pin(async move {
        let (mut measured, mut alarms) = (node.channels.used.subscribe(), BTreeMap::<VolumeId, Alarm>::new());
        let (volumes, mut without_room) = (node.outside.drivers().volumes(), BTreeSet::new());
        while let (Ok(()), Some(own)) = (measured.changed().await, sized_volumes(&node)) {
            alarms.retain(|id, _| own.contains(id));
            for id in own {
                match volumes.keep_room(&id).await {
                    Ok(()) => without_room.retain(|other| *other != id),
                    Err(error) if without_room.insert(id.clone()) => {
                        warn!(volume = %id, error = error_chain(&error), "a volume's room can't be reserved again");
                    }
                    Err(_) => {}
                }
                let Some(status) = volumes.status(&id).await else { continue };
                let Some(percent) = status.used.zip(status.free).map(|(used, free)| percent_full(used, free))
                else {
                    continue;
                };
                match alarm(Some(percent), status.is_damaged) {
                    Some(alarm) if alarms.insert(id.clone(), alarm) != Some(alarm) => {
                        warn!(volume = %id, percent, "{}", alarm.as_str());
                    }
                    None if alarms.remove(&id).is_some() => {
                        info!(volume = %id, percent, "a volume is well again");
                    }
                    _ => {}
                }
            }
        }
    }))
}

/// Returns this node's volumes that have a size. `None` if there is none.
fn sized_volumes<O: NodeDrivers>(node: &MemberContext<O>) -> Option<Vec<VolumeId>> {
    let cluster = node.cluster();
    let here = cluster
        .volumes
        .iter()
        .filter(|(_, volume)| volume.node == node.identity.node && volume.size.is_some());
    Some(here.map(|(id, _)| id.clone()).collect::<Vec<_>>()).filter(|all| !all.is_empty())
}
