//! Keeps standby copies current, and makes them the volumes (see `mill_fsm::standby`).
//!
//! The volume's node decides when a sync happens, because it has to pause the writers. The standby node serves its connection.

mod keep;
mod promotion;
mod sync;

use mill_fsm::Cluster;
use mill_model::VolumeId;
use mill_model::volume::NewCopy;

pub(crate) use keep::Keeper;
pub(crate) use promotion::Promotion;
pub(crate) use sync::{Syncer, is_due};

use crate::operation::StandbyTarget;

fn target_of(cluster: &Cluster, id: &VolumeId) -> Option<StandbyTarget> {
    let volume = cluster.volumes.get(id)?;
    let standby = volume.standby.as_ref()?;
    Some(StandbyTarget {
        copy: NewCopy::new(standby.stamp, volume.size),
        committed: standby.synced.map(|synced| synced.serial),
    })
}
