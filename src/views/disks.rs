//! Says what a cloud volume waits for.

use mill_api::volumes::CloudVolume;
use mill_api::why::Reason;
use mill_control::leader::disks::{is_away, next_node};
use mill_fsm::cloud::{CloudDisk, DiskPhase};
use mill_fsm::volume::Volume;
use mill_fsm::{DataRefusal, Runnable};
use mill_model::{VolumeId, Workload};

use super::View;

/// `None` if it is no cloud volume.
pub fn cloud_volume(view: &View<'_>, id: &VolumeId) -> Option<CloudVolume> {
    let (volume, disk) = view.cluster.disk(id)?;
    let waits_for = step(view, id, volume, disk);
    let is_stranded = is_away(view.cluster, &view.down, volume.node) && disk.next_node().is_none();
    let trouble = match waits_for {
        None => None,
        Some(_) if view.cluster.provider.is_none() => Some(DataRefusal::NoProvider.to_string()),
        Some(_) if is_stranded => next_node(view.cluster, &view.down, id, None).1.err(),
        Some(_) => disk.trouble.clone(),
    };
    let (name, region) = (view.cluster.disk_name(id, volume), disk.server.region.clone());
    Some(CloudVolume { name, region, waits_for, trouble })
}

/// The cloud volumes that a workload waits for.
pub(crate) fn reasons(view: &View<'_>, workload: &Workload) -> Vec<Reason> {
    let cluster = view.cluster;
    let running = cluster.allocs_of(workload).filter(|alloc| alloc.is_live()).map(|alloc| alloc.version.hash);
    let wanted =
        mill_control::leader::desired_target(cluster, &view.down, workload).map(|it| it.version.hash);
    let containers =
        running.chain(wanted).filter_map(|hash| cluster.runnables.get(&hash).map(Runnable::container));
    let mounts = containers.flat_map(|container| container.cloud_volumes());
    let ids: std::collections::BTreeSet<_> =
        mounts.map(|mount| VolumeId::new(&workload.project, &mount.name)).collect();
    let reason = |id: &VolumeId| {
        let ((volume, disk), CloudVolume { waits_for, trouble, .. }) =
            (cluster.disk(id)?, cloud_volume(view, id)?);
        let hint = (trouble.is_some() || is_away(cluster, &view.down, volume.node))
            .then(|| hint(view, id, volume, disk));
        let what = trouble
            .iter()
            .fold(format!("the volume {id} waits for {}", waits_for?), |what, it| format!("{what}: {it}"));
        Some(Reason { hint, ..super::why::reason(what) })
    };
    ids.iter().filter_map(reason).collect()
}

fn step(view: &View<'_>, id: &VolumeId, volume: &Volume, disk: &CloudDisk) -> Option<String> {
    let (node, needed) = (&volume.node_name, view.cluster.needed_size(id));
    Some(match disk.phase {
        DiskPhase::Detaching(_) | DiskPhase::Fencing(_) if volume.is_deleted => {
            "the provider to destroy it".to_owned()
        }
        DiskPhase::Detaching(_) | DiskPhase::Fencing(_) => format!("the provider to detach it from {node}"),
        _ if is_away(view.cluster, &view.down, volume.node) && !is_in_use(view, id) => {
            format!("a node to replace {node}, which is unavailable")
        }
        DiskPhase::Leaving(_) => format!("its containers to stop, and {node} to unmount it"),
        DiskPhase::Attaching if disk.block.is_none() => "the provider to create it".to_owned(),
        DiskPhase::Attaching => format!("the provider to attach it, and {node} to mount it"),
        DiskPhase::Mounted if disk.usable < Some(needed) => format!("its enlargement to {needed}"),
        DiskPhase::Mounted => disk.trouble.as_ref().map(|_| format!("{node} to mount it again"))?,
    })
}

/// Returns true if a container still uses the volume although its daemon is silent.
fn is_in_use(view: &View<'_>, id: &VolumeId) -> bool {
    let mut users = view.cluster.volume_users(id);
    users.any(|(user, _)| view.outages.get(&user.node).is_some_and(|outage| !outage.has_lost(&user.id)))
}

fn hint(view: &View<'_>, id: &VolumeId, volume: &Volume, disk: &CloudDisk) -> String {
    let (node, seconds) = (&volume.node_name, view.timings.disk_failover_after.as_secs());
    match disk.phase {
        _ if view.cluster.provider.is_none() => {
            "`mill provider set` lets this cluster take over the volume, even if the cluster that made the backup still runs".to_owned()
        }
        DiskPhase::Fencing(_) => format!("if you know that {node} is off, `mill volume release {id} --force` continues without the provider's confirmation"),
        _ if is_away(view.cluster, &view.down, volume.node) => {
            format!("the volume is released once its node has been down for {seconds} s, or now with `mill volume release {id}`")
        }
        DiskPhase::Leaving(_) | DiskPhase::Detaching(_) => format!("`mill volume cancel {id}` lets its services continue on {node}"),
        DiskPhase::Attaching | DiskPhase::Mounted => "Mill keeps retrying; `mill provider show` tests the token, and shows each node's server".to_owned(),
    }
}
