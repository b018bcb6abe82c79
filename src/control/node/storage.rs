//! Decides whether a container may start with the volumes and directories on its node's disk.

use mill_alloc::Assignment;
use mill_fsm::Cluster;
use mill_fsm::presence::Presence;
use mill_fsm::volume::Volume;
use mill_model::{NodeName, VolumeId};

/// Lists the volumes that an alloc mounts from its node's own disk.
pub fn local_volumes(assignment: &Assignment) -> impl Iterator<Item = VolumeId> {
    let mounts = assignment.container.persistent_volumes().filter(|mount| !mount.cloud);
    mounts.map(|mount| VolumeId::new(&assignment.workload.project, &mount.name))
}

/// Returns true once the node's state shows that all of those volumes are created, and have the mirrors that they wait for.
///
/// That state may be behind the leader's order. It may also be ahead: after a failover, the old node has the alloc until the order
/// to stop arrives.
pub fn are_created(cluster: &Cluster, assignment: &Assignment) -> bool {
    local_volumes(assignment).all(|id| {
        cluster.volumes.get(&id).is_some_and(|volume| {
            volume.stamp() == assignment.stamps.get(&id.name).copied()
                && volume.presence != Presence::New
                && !volume.awaits_mirror
                && !volume.is_deleted
        })
    })
}

/// Lists the volumes and directories whose data must be there when a container starts.
pub fn required_data(cluster: &Cluster, assignment: &Assignment, node: &NodeName) -> Vec<VolumeId> {
    let mounts = &assignment.container.options.mounts;
    let is_mounted = |volume: &Volume| {
        volume.directory.as_ref().is_some_and(|path| mounts.iter().any(|mount| mount.uses(path)))
    };
    let directories = cluster.volumes.iter().filter(|(id, volume)| {
        id.project == assignment.workload.project
            && volume.node_name == *node
            && !volume.is_deleted
            && is_mounted(volume)
    });
    local_volumes(assignment).chain(directories.map(|(id, _)| id.clone())).collect()
}
