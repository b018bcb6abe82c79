//! Keeps the space of a volume with a size reserved, and logs once when it fills up, is damaged, or recovers.

use std::sync::Arc;

use mill_api::volumes::alarm;
use mill_drivers_system::error_chain;
use mill_model::VolumeId;
use mill_model::volume::percent_full;
use tracing::{info, warn};

use crate::member::MemberContext;

/// Checks the volume whenever the node has measured its containers.
pub(super) async fn watch(node: Arc<MemberContext>, id: VolumeId) {
    let volumes = &*node.outside.drivers.volumes;
    let mut measured = node.channels.used.subscribe();
    let mut last_alarm = None;
    let mut is_reserved = true;
    while measured.changed().await.is_ok() {
        let cluster = node.cluster();
        let here = node.identity.node;
        let has_image = cluster.volumes.get(&id).is_some_and(|it| it.node == here && it.backing().has_size())
            || cluster.mirror_of(&id).is_some_and(|mirror| mirror.pair.has(here));
        if !has_image {
            continue;
        }
        let reserved = volumes.keep_room(&id).await;
        if let (Err(error), true) = (&reserved, is_reserved) {
            warn!(volume = %id, error = error_chain(error), "a volume's space can't be reserved again");
        }
        is_reserved = reserved.is_ok();
        let Some(status) = volumes.status(&id).await else { continue };
        let Some(percent) = status.used.zip(status.free).map(|(used, free)| percent_full(used, free)) else {
            continue;
        };
        let alarm = alarm(Some(percent), status.is_damaged);
        match alarm {
            _ if alarm == last_alarm => {}
            Some(alarm) => warn!(volume = %id, percent, "{}", alarm.as_str()),
            None => info!(volume = %id, percent, "a volume has recovered"),
        }
        last_alarm = alarm;
    }
}
