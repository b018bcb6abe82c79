//! Finds the nodes on which anonymous volumes and writable layers wait for new replicas.
//!
//! # Why
//! - **A service's only replica waits for its volumes**, as it does for named ones. It may be a database, which must not
//!   start empty because its node was unreachable for a few seconds.
//! - **One of several replicas fails over** with other volumes. Its old ones stay on their node. While that node is up, the
//!   replica waits for room there. A new placement rule sends it elsewhere, and the deploy needs consent for that.

use std::sync::Arc;

use mill_fsm::anonymous::Slot;
use mill_fsm::{Alloc, Cluster, Runnable, Target, Version};
use mill_model::{ContainerSpec, NodeId, ProjectName, ServiceSpec, Workload};
use mill_scheduler::{NodeMismatch, Unplaceable, VolumeSite};

use super::placement::{self, DownNodes, PlacementRequest};
use super::sidecars::{self, Sidecars};
use super::stored_target;
use super::volume_users::deploy_excludes_volume;

/// A node that has data for one new replica.
pub(super) struct Handover<'a> {
    pub(super) node: NodeId,
    pub(super) volume: Option<VolumeSite<'a>>,
    /// False while the previous replica is stopping, or the data is being moved.
    pub(super) is_ready: bool,
    wait: Wait,
}

/// The refusals despite which a replica waits for the node, instead of starting without the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Never,
    ForRoom,
    /// Also until the replicas leave that `apart-from` or `max-per-node` forbids beside it.
    ForRoomAndNeighbours,
    Always,
}

impl Handover<'_> {
    /// Returns true if the replica waits for this node, although the node has refused it.
    pub(super) fn is_awaited(&self, refused: &Unplaceable) -> bool {
        let is_neighbour = |misfit: &NodeMismatch| {
            matches!(misfit, NodeMismatch::Rival { .. } | NodeMismatch::MaxPerNode { .. })
        };
        let mut misfits = refused.misfits.values();
        match self.wait {
            Wait::Never => false,
            Wait::ForRoom => misfits.any(NodeMismatch::is_lack_of_room),
            Wait::ForRoomAndNeighbours => misfits.any(|it| it.is_lack_of_room() || is_neighbour(it)),
            Wait::Always => true,
        }
    }
}

/// Returns true if a replica must end before its successor of version `next` starts, whatever the update's order is.
pub(super) fn must_stop_first(cluster: &Cluster, old: &Alloc, next: Version) -> bool {
    let has_volumes =
        cluster.runnables.get(&next.hash).is_some_and(|it| it.container().has_anonymous_volumes());
    old.version != next && (has_volumes || cluster.inherits_layer(old, next.hash))
}

/// Returns true if an update is going to stop an old replica first, and its successor fits once that has ended.
pub(super) fn makes_room(cluster: &Cluster, down: &DownNodes, wanted: PlacementRequest<'_>) -> bool {
    let stops_first = sidecars::stops_first(cluster, wanted.workload)
        || Sidecars::of(cluster, wanted.workload).must_stop_first();
    let is_old = |alloc: &&Arc<Alloc>| {
        alloc.is_wanted() && alloc.version != wanted.version && !down.contains(&alloc.node)
    };
    cluster
        .allocs_of(wanted.workload)
        .filter(is_old)
        .filter(|old| stops_first || must_stop_first(cluster, old, wanted.version))
        .any(|old| placement::fits_after(cluster, down, wanted, old))
}

/// Returns true if a new anonymous volume of version `next` starts with this replica's files.
pub(super) fn is_seed(cluster: &Cluster, old: &Alloc, next: Version) -> bool {
    cluster.inherits_layer(old, next.hash) && !cluster.is_same_container(old, next.hash)
}

/// Returns true while another service writes to a bind mount that a deploy, or its rollback, passes to this one. Two
/// services write at once only if one version of the project lets both (docs/reference/guarantees.md P7).
pub(super) fn waits_for_writer(cluster: &Cluster, wanted: PlacementRequest<'_>) -> bool {
    let container = wanted.runnable.container();
    let own = wanted.workload;
    let Some(deploy) = container.writable_mounts().next().and_then(|_| cluster.active_deploy(&own.project))
    else {
        return false;
    };
    let share =
        |pair: [Option<&ContainerSpec>; 2]| matches!(pair, [Some(a), Some(b)] if a.writes_mount_of(b));
    let is_rival = |other: &Alloc| {
        let names = [&own.name, &other.workload.name];
        cluster.runnables.get(&other.version.hash).is_some_and(|it| it.container().writes_mount_of(container))
            && !share(names.map(|name| Some(&deploy.before.get(name)?.spec.container)))
            && !share(names.map(|name| Some(&deploy.target.service(name)?.container)))
    };
    let live = cluster.allocs.values().filter(|alloc| alloc.is_live() && !alloc.is_task);
    live.filter(|alloc| alloc.workload.project == own.project && alloc.workload != *own)
        .any(|alloc| is_rival(alloc))
}

/// Returns the data for the next replicas of a service, in the order in which they get it.
pub(super) fn pending<'a>(
    cluster: &'a Cluster,
    down: &DownNodes,
    wanted: PlacementRequest<'_>,
) -> Vec<Handover<'a>> {
    let is_up = |node: NodeId| cluster.nodes.contains_key(&node) && !down.contains(&node);
    let is_seed = |old: &Alloc| is_seed(cluster, old, wanted.version);
    let container = wanted.runnable.container();
    let layers = cluster.retained_layers(wanted.workload, wanted.version.hash);
    let is_single = is_single(cluster, wanted);
    if !container.has_anonymous_volumes() || layers.iter().any(|old| is_seed(old)) {
        let usable = layers.into_iter().filter(|old| {
            is_up(old.node) || is_single && is_seed(old) && cluster.nodes.contains_key(&old.node)
        });
        let handover = |old: &Alloc| Handover {
            node: old.node,
            volume: None,
            is_ready: !old.is_live(),
            wait: if is_seed(old) { Wait::Always } else { Wait::Never },
        };
        return usable.map(handover).collect();
    }
    let slots = cluster.slots(wanted.workload, container);
    let replicas = target_of_owner(cluster, wanted).map_or(0, |target| target.replicas);
    let wait = if deploy_excludes_volume(cluster, wanted.workload) {
        Wait::ForRoom
    } else {
        Wait::ForRoomAndNeighbours
    };
    let handover = |(position, slot): (u32, &Slot<'a>)| {
        let site = site_of(cluster, slot)?;
        Some(Handover {
            node: site.node,
            volume: Some(site),
            is_ready: site.user.is_none() && !site.is_in_transfer,
            wait: if position < replicas && !is_disposable(cluster, slot) { wait } else { Wait::Never },
        })
    };
    let free = (0..).zip(&slots).filter(|(_, slot)| !slot.is_taken()).filter_map(handover);
    // A single replica doesn't choose among slots: see `only_site`.
    let choices = if is_single { 1 } else { usize::MAX };
    let is_busy = is_single && slots.first().is_some_and(Slot::is_taken);
    free.take(choices).filter(|handover| !is_busy && is_up(handover.node)).collect()
}

/// Returns the slots that so many replicas of a service have or get, without those that may be lost.
pub(super) fn own_slots<'a>(
    cluster: &'a Cluster,
    project: &ProjectName,
    service: &ServiceSpec,
    replicas: u32,
) -> Vec<Slot<'a>> {
    let workload = Workload { project: project.clone(), name: service.name.clone() };
    let mut slots = cluster.slots(&workload, &service.container);
    slots.truncate(replicas as usize);
    slots.retain(|slot| !is_disposable(cluster, slot));
    slots
}

/// Returns the anonymous volume that ties a service's only replica to its node.
pub(super) fn only_site<'a>(cluster: &'a Cluster, wanted: PlacementRequest<'_>) -> Option<VolumeSite<'a>> {
    let container = wanted.runnable.container();
    if !container.has_anonymous_volumes() || !is_single(cluster, wanted) {
        return None;
    }
    site_of(cluster, cluster.slots(wanted.workload, container).first()?)
}

/// Returns a volume of the slot, preferably one that keeps a replica from starting.
pub(super) fn site_of<'a>(cluster: &'a Cluster, slot: &Slot<'a>) -> Option<VolumeSite<'a>> {
    let sites = slot.volumes.values().map(|(id, volume)| VolumeSite {
        volume: &id.name,
        node: volume.node,
        node_name: &volume.node_name,
        is_removed: !cluster.nodes.contains_key(&volume.node),
        user: slot.user.map(|alloc| &alloc.id),
        is_in_transfer: cluster.blocking_transfer(id).is_some(),
    });
    sites.max_by_key(|site| (site.is_in_transfer, site.is_removed))
}

fn is_single(cluster: &Cluster, wanted: PlacementRequest<'_>) -> bool {
    let Runnable::Service(spec) = wanted.runnable else { return false };
    let target = target_of_owner(cluster, wanted);
    let is_per_node = |version: Version| matches!(cluster.runnables.get(&version.hash), Some(Runnable::Service(it)) if it.per_node);
    !spec.per_node && target.is_some_and(|target| target.replicas <= 1 && !is_per_node(target.version))
}

/// A sidecar has as many replicas as its owner.
fn target_of_owner(cluster: &Cluster, wanted: PlacementRequest<'_>) -> Option<Target> {
    let name = wanted.runnable.container().network_owner().unwrap_or(&wanted.workload.name).clone();
    stored_target(cluster, &Workload { project: wanted.workload.project.clone(), name })
}

fn is_disposable(cluster: &Cluster, slot: &Slot<'_>) -> bool {
    slot.volumes.values().all(|(id, _)| cluster.is_disposable(id))
}
