//! Describes the mirrors that are left on a drained node, and waits for those that have left it.

use std::time::Duration;

use mill_api::Api;
use mill_api::volumes::Volume;
use mill_model::{NodeName, VolumeId};

use crate::error::CliError;
use crate::storage::volumes::mirrors::{STALLED_AFTER, describe, wait_or_warn};
use crate::ui::Ui;

/// Lists the mirrored volumes of some nodes. An error must not prevent the drain.
pub(super) async fn primaries_on(api: &Api, nodes: &[NodeName]) -> Vec<VolumeId> {
    let volumes = api.volumes().await.unwrap_or_default();
    volumes.iter().filter(|it| nodes.contains(&it.node) && it.mirror.is_some()).map(Volume::id).collect()
}

/// A volume that couldn't switch was copied, and gets a new mirror. Without `may_wait`, this only warns of that.
pub(super) async fn wait_for_moved(
    ui: &mut Ui<'_>,
    api: &Api,
    ids: &[VolumeId],
    may_wait: bool,
) -> Result<(), CliError> {
    if ids.is_empty() {
        return Ok(());
    }
    let stalled_after = if may_wait { STALLED_AFTER } else { Duration::ZERO };
    wait_or_warn(ui, api, stalled_after, |volume| ids.contains(&volume.id())).await
}

/// Returns true if a node has a volume's second copy, or the one that this replaces.
pub(super) fn is_on(volume: &Volume, node: &NodeName) -> bool {
    let mut nodes = volume.mirror.iter().flat_map(|mirror| mirror.node.iter().chain(&mirror.replaces));
    nodes.any(|it| it == node)
}

/// Names the copies for whose successors a drain waits.
pub(super) fn leaving(volumes: &[Volume]) -> impl Iterator<Item = String> {
    volumes.iter().filter_map(|volume| {
        let mirror = volume.mirror.as_ref()?;
        let id = volume.id();
        if mirror.replaces.is_some() {
            return Some(format!(
                "an old copy of {id} (no automatic failover until the new one is in sync; {})",
                describe(volume)
            ));
        }
        Some(format!("the mirror of {id} (moves to {})", mirror.moving_to.as_ref()?))
    })
}

pub(super) fn staying(volumes: &[Volume]) -> impl Iterator<Item = String> {
    volumes.iter().filter_map(|volume| {
        let reason = volume.mirror.as_ref()?.stays_because.as_ref()?;
        Some(format!("  the mirror of {} stays: {reason}", volume.id()))
    })
}
