//! Plans the volumes and the secondary of each mirror, and has that node fetch the images that a failover needs.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::mirror::{Mirror, MirrorCommand, MirrorPlan};
use mill_fsm::presence::Presence;
use mill_fsm::{Cluster, Project};
use mill_model::mirror::MirrorKey;
use mill_model::names::VolumeName;
use mill_model::{NodeId, ProjectName, VolumeId};
use mill_scheduler::NodeMismatch;

use super::fetches::want;
use super::placement::{coming_spec, drains_volumes};
use super::standbys::can_take_over;
use super::transfers::{VolumeGroup, choose_node_with, describe_refusal, group_of, pass_over};
use super::{Decision, DownNodes, LeaderInput, mirror_room};

/// Time for which a mirror waits for a secondary that is down or can't work. It covers a reboot. Another node needs a full copy.
const REPLACE_AFTER: Duration = Duration::from_secs(3 * 60);

/// The reason for which a node can't have a mirror.
pub const LACKS_DRBD: &str = "its kernel lacks DRBD or device-mapper";

/// Returns a node for the second copy of some volumes among those that `is_candidate` accepts, or each node's reason.
pub fn choose_secondary(
    cluster: &Cluster,
    down: &DownNodes,
    (project, volumes): (&ProjectName, &VolumeGroup),
    is_candidate: impl Fn(NodeId) -> bool,
) -> Result<NodeId, String> {
    let spec = coming_spec(cluster, project);
    choose_node_with(cluster, down, (project, volumes), &|node| {
        let veto = pass_over(!is_candidate(node.id))
            .or_else(|| (!cluster.can_mirror(node.id)).then(|| LACKS_DRBD.to_owned()))
            .or_else(|| node.unready.map(|it| NodeMismatch::Unready(it).to_string()));
        veto.map_or(Ok(()), Err)?;

        let Some(spec) = &spec else { return Ok(()) };
        for user in mirror_room::users_of(cluster, spec, |name| volumes.contains_key(name)) {
            mirror_room::reserve(node, spec, user).map_err(|it| describe_refusal(&user.name, &it))?;
        }
        Ok(())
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
    let mut projects = BTreeSet::new();
    projects.extend(cluster.projects.iter().filter(|(_, it)| is_highly_available(it)).map(|(name, _)| name));
    projects.extend(cluster.mirrors.values().map(|mirror| &mirror.project));
    for project in projects {
        let is_changing = cluster.active_deploy(project).is_some()
            || cluster.active_transfers().any(|it| it.project == *project && it.makes_copies());
        if !is_changing {
            plan_project(facts, idle, project, random, decision);
        }
    }

    for mirror in cluster.mirrors.values() {
        let Some(secondary) = mirror.pair.secondary else { continue };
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

fn plan_project(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    project: &ProjectName,
    random: &mut dyn FnMut() -> u64,
    decision: &mut Decision,
) {
    let cluster = facts.cluster;
    let needed = cluster.volumes_to_mirror(project);
    for &primary in cluster.nodes.keys().filter(|node| !idle.contains(node)) {
        let here = cluster.volumes.iter().filter(|(id, it)| id.project == *project && it.node == primary);
        let mut wanted = BTreeSet::new();
        wanted
            .extend(here.filter(|(id, _)| belongs_in_mirror(cluster, id, &needed)).map(|(id, _)| id.clone()));

        // A failover can bring two mirrors to one node. The oldest gets the volumes that the others give up.
        let mut mirrors =
            cluster.mirrors.values().filter(|it| it.project == *project && it.pair.primary == primary);
        let oldest = mirrors.next();
        for other in mirrors {
            wanted.retain(|id| !other.has_or_plans(id));
            if !other.plan.volumes.is_empty() {
                let plan = MirrorPlan { volumes: BTreeSet::new(), ..other.plan.clone() };
                decision.commands.push(MirrorCommand::Plan(other.id, plan).into());
            }
        }

        let mut plan = MirrorPlan::default();
        let mut group = VolumeGroup::new();
        plan.volumes.extend(wanted.iter().map(|id| id.name.clone()));
        group.extend(wanted.into_iter().map(|id| (id.name, None)));
        match oldest {
            Some(mirror) => {
                plan.secondary = secondary_of(facts, idle, mirror, &group, decision);
                decision
                    .commands
                    .extend((plan != mirror.plan).then(|| MirrorCommand::Plan(mirror.id, plan).into()));
            }
            None if !group.is_empty() && cluster.can_mirror(primary) => {
                let Ok(secondary) =
                    choose_secondary(cluster, idle, (project, &group), |node| node != primary)
                else {
                    continue;
                };
                plan.secondary = Some(secondary);
                let key = MirrorKey(u128::from(random()) << 64 | u128::from(random()));
                decision
                    .commands
                    .push(MirrorCommand::Create { project: project.clone(), primary, key, plan }.into());
            }
            None => {}
        }
    }
}

fn belongs_in_mirror(cluster: &Cluster, id: &VolumeId, needed: &BTreeSet<VolumeName>) -> bool {
    let Some(volume) = cluster.volumes.get(id) else { return false };
    if cluster.mirror_of(id).is_some_and(|mirror| mirror.has(id)) {
        // A volume that no service mounts, as after `mill down`, keeps its mirror.
        return needed.contains(&id.name) || !cluster.is_needed_by_a_service(id);
    }
    // The node finishes a transfer before it forgets the leftover of that.
    let is_settled = !cluster.leftovers.iter().any(|it| it.volume == *id && it.node == volume.node);
    needed.contains(&id.name) && volume.size.is_some() && volume.presence == Presence::Present && is_settled
}

/// Keeps the present secondary unless another node is better.
fn secondary_of(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    mirror: &Mirror,
    volumes: &VolumeGroup,
    decision: &mut Decision,
) -> Option<NodeId> {
    let cluster = facts.cluster;
    let group = (&mirror.project, volumes);
    let Some(present) = mirror.plan.secondary else {
        return choose_secondary(cluster, idle, group, |node| node != mirror.pair.primary).ok();
    };

    let is_troubled = idle.contains(&present) || mirror.secondary_report.trouble.is_some();
    let replace_at = mirror.unprotected_since.after(REPLACE_AFTER);
    let is_failing = is_troubled && !mirror.is_in_sync() && mirror.pair.secondary == Some(present);
    if is_failing && facts.now < replace_at {
        decision.wake_at(replace_at);
    }
    let is_working = !idle.contains(&present) && cluster.nodes.get(&present).is_some_and(|node| !node.drains);
    let should_go = drains_volumes(cluster, present)
        || is_failing && facts.now >= replace_at
        || is_working && choose_secondary(cluster, idle, group, |node| node == present).is_err();
    if !should_go {
        return Some(present);
    }
    Some(
        choose_secondary(cluster, idle, group, |node| node != mirror.pair.primary && node != present)
            .unwrap_or(present),
    )
}
