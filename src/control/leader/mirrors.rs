//! Chooses the secondaries of mirrors, and has them fetch the images that a failover needs.

mod plan;

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::{Mirror, MirrorPhase};
use mill_fsm::transfer::LeftoverKind;
use mill_fsm::{Alloc, Cluster, Project};
use mill_model::text::space;
use mill_model::{Bytes, Failure, NodeId, ProjectName, ServiceSpec, Timestamp, VolumeId};
use mill_scheduler::NodeMismatch;

use self::plan::Planner;
use super::copy_sites::Purpose;
use super::fetches::want;
use super::placement::coming_spec;
use super::standbys::can_take_over;
use super::transfers::{VolumeGroup, choose_node_with, group_of, ids_of, pass_over};
use super::volume_users::describe_refusal;
use super::{Decision, DownNodes, LeaderInput, mirror_room};

/// The reason for which a node can't have a mirror.
pub const LACKS_DRBD: &str = "its kernel lacks DRBD or device-mapper";

/// Time for which a mirror waits for a secondary that is down or can't work. It covers a reboot. Another node needs a full copy.
pub(super) const REPLACE_AFTER: Duration = Duration::from_secs(3 * 60);

/// Shortest time between two takeovers because of a full disk. If both disks are full, each interrupts all services of the mirror.
const FULL_DISK_SWITCH_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the time from which a mirror's secondary is replaced. `None` if it works, or isn't the secondary.
pub(super) fn replacement_time(mirror: &Mirror, node: NodeId, idle: &DownNodes) -> Option<Timestamp> {
    // A secondary whose disk hangs reports nothing, and never gets ready for the connection.
    let is_awaited = mirror.pair.phase == MirrorPhase::Alone;
    let is_troubled = is_awaited || idle.contains(&node) || mirror.secondary_report.trouble.is_some();
    let is_failing = is_troubled && !mirror.is_in_sync() && mirror.pair.secondary == Some(node);
    is_failing.then(|| mirror.unprotected_since.after(REPLACE_AFTER))
}

/// Returns a node for the second copy of some volumes among those that `is_candidate` accepts, or each node's reason.
///
/// It takes a node that seems to lack the disk space if there is no other, because that node's report may be old.
pub fn choose_secondary(
    cluster: &Cluster,
    down: &DownNodes,
    group: (&ProjectName, &VolumeGroup),
    is_candidate: impl Fn(NodeId) -> bool,
) -> Result<NodeId, String> {
    choose_successor(cluster, down, group, &is_candidate)
        .or_else(|_| choose_unless(cluster, down, group, &|node| pass_over(!is_candidate(node))))
}

/// As [`choose_secondary`], but only among the nodes that have the disk space. A working copy moves to no other node.
pub fn choose_successor(
    cluster: &Cluster,
    down: &DownNodes,
    group: (&ProjectName, &VolumeGroup),
    is_candidate: impl Fn(NodeId) -> bool,
) -> Result<NodeId, String> {
    choose_unless(cluster, down, group, &|node| {
        let missing = || cluster.missing_room(node, ids_of(group));
        pass_over(!is_candidate(node))
            .or_else(|| Some(format!("it lacks {} of disk space", space(missing()?.0))))
    })
}

fn choose_unless(
    cluster: &Cluster,
    down: &DownNodes,
    (project, volumes): (&ProjectName, &VolumeGroup),
    veto: &dyn Fn(NodeId) -> Option<String>,
) -> Result<NodeId, String> {
    let spec = coming_spec(cluster, project);
    let first = volumes.keys().next().and_then(|name| cluster.volumes.get(&VolumeId::new(project, name)));
    let has_other_sectors = |node| first.is_some_and(|volume| !cluster.have_equal_sectors(volume.node, node));
    let purpose = Purpose::Mirror { requires_zones: requires_zones(cluster, (project, volumes)) };
    choose_node_with(cluster, down, (project, volumes), purpose, &|node| {
        let veto = veto(node.id)
            .or_else(|| (!cluster.can_mirror(node.id)).then(|| LACKS_DRBD.to_owned()))
            .or_else(|| has_other_sectors(node.id).then(|| "its disk has another sector size".to_owned()))
            .or_else(|| node.unready.map(|it| NodeMismatch::Unready(it).to_string()))
            .or_else(|| {
                may_lose_former_data(cluster, (project, volumes), node.id)
                    .then(|| "it has yet to set its former data aside".to_owned())
            });
        veto.map_or(Ok(()), Err)?;

        let Some(spec) = &spec else { return Ok(()) };
        for user in mirror_room::users_of(cluster, spec, |name| volumes.contains_key(name)) {
            mirror_room::reserve(node, spec, user).map_err(|it| describe_refusal(&user.name, &it))?;
        }
        Ok(())
    })
}

/// Returns true if a node has data to set aside, which it would delete if it became the secondary and was replaced before that.
fn may_lose_former_data(
    cluster: &Cluster,
    (project, volumes): (&ProjectName, &VolumeGroup),
    node: NodeId,
) -> bool {
    cluster.level < MIRROR_CHANGES
        && cluster.leftovers.iter().any(|it| {
            it.node == node
                && it.kind == LeftoverKind::Diverged
                && it.volume.project == *project
                && volumes.contains_key(&it.volume.name)
        })
}

/// Returns true if a user of some volumes has `availability: multi-zone`.
pub fn requires_zones(cluster: &Cluster, (project, volumes): (&ProjectName, &VolumeGroup)) -> bool {
    coming_spec(cluster, project).is_some_and(|spec| {
        let users = mirror_room::users_of(cluster, &spec, |name| volumes.contains_key(name));
        users.into_iter().any(ServiceSpec::requires_zones)
    })
}

/// Returns the secondary of a mirror whose users could be switched to it now.
pub fn switch_target(cluster: &Cluster, down: &DownNodes, id: &VolumeId) -> Option<NodeId> {
    let mirror = cluster.mirror_of(id).filter(|it| it.is_in_sync() && it.has(id))?;
    let secondary = mirror.pair.secondary.filter(|_| cluster.unmirrored_neighbour(mirror).is_none())?;
    can_take_over(cluster, down, (&id.project, &group_of(cluster, id)), secondary).ok().map(|()| secondary)
}

pub(super) fn advance(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    random: &mut dyn FnMut() -> u64,
    decision: &mut Decision,
) {
    let cluster = facts.cluster;
    let mut sites = BTreeSet::new();
    sites.extend(cluster.mirrors.values().map(|mirror| (&mirror.project, mirror.pair.primary)));
    for (id, volume) in &cluster.volumes {
        if volume.awaits_mirror || cluster.projects.get(&id.project).is_some_and(is_highly_available) {
            sites.insert((&id.project, volume.node));
        }
    }
    for (project, primary) in sites.into_iter().filter(|(_, node)| !idle.contains(node)) {
        // A move chooses the next secondary itself. Another one would get a copy in vain.
        if cluster.nodes.contains_key(&primary) && !decision.begins_transfer_of(project) {
            Planner { facts, idle, project, primary, decision }.plan(random);
        }
    }

    for mirror in cluster.mirrors.values() {
        let Some(secondary) = mirror.pair.secondary else { continue };
        if (lacks_runtime(facts, mirror) || lacks_disk_space(facts, mirror)) && !idle.contains(&secondary) {
            decision.commands.extend(cluster.give_up_primary(mirror).map(Into::into));
        }
        for id in mirror.volume_ids() {
            for (user, _) in cluster.volume_users(&id).filter(|(user, _)| !user.is_task) {
                if let Some(runnable) = cluster.runnables.get(&user.version.hash) {
                    want(&mut decision.fetches, secondary, runnable.container(), user.deploy);
                }
            }
        }
    }
}

fn is_highly_available(project: &Project) -> bool {
    project.services.values().any(|service| service.spec.requires_high_availability())
}

/// Returns true if the primary's container runtime has been silent for long, so that nothing restarts the volumes' users.
fn lacks_runtime(facts: &LeaderInput<'_>, mirror: &Mirror) -> bool {
    let primary = mirror.pair.primary;
    // Without its daemon, a deposed primary would keep its containers, and answer reads with old data.
    facts.without_runtime.contains(&primary)
        && !facts.down.contains(&primary)
        && mirror.volume_ids().any(|id| facts.cluster.volume_users(&id).next().is_some())
}

/// Returns true if a full disk keeps one of the volumes' services from starting, and the secondary may have more space.
fn lacks_disk_space(facts: &LeaderInput<'_>, mirror: &Mirror) -> bool {
    let cluster = facts.cluster;
    let cant_start = |user: &Alloc| {
        let failure = user.status.ailment.as_ref().or_else(|| user.status.last_failure());
        !user.is_task
            && user.is_wanted()
            && !user.status.phase.may_run()
            && failure.is_some_and(Failure::is_full_disk)
    };
    let secondary = mirror.pair.secondary.and_then(|node| cluster.nodes.get(&node));
    secondary.is_some_and(|node| node.volume_room != Some(Bytes(0)))
        && facts.now.since(mirror.unprotected_since) >= FULL_DISK_SWITCH_INTERVAL
        && mirror.volume_ids().any(|id| cluster.volume_users(&id).any(|(user, _)| cant_start(user)))
}
