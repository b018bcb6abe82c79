//! Moves the volumes of drained nodes, and stops the users of volumes whose new copies are ready.
//!
//! # Why
//! - **Users are stopped only when they can start again**: the new node has room for them and their images.
//! - **They run with the old data again** if a node goes down in the pause. The transfer goes on when it is back.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::cloud::DiskStep;
use mill_fsm::level::TRANSFERS;
use mill_fsm::transfer::{Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, DataCommand};
use mill_model::limits::{DRAIN_MOVES_MAX, TRANSFERS_MAX, VOLUME_REASON_CHARS_MAX};
use mill_model::names::VolumeName;
use mill_model::text::cut;
use mill_model::{Bytes, NodeId, ProjectName, Timestamp, Timings, TransferId, VolumeId, Workload};
use mill_scheduler::{CandidateNodes, NodeView, Request};

use super::copy_sites::Purpose;
use super::departures::drains_volumes;
use super::fetches::want;
use super::mirrors::{REPLACE_AFTER, replacement_time, switch_target};
use super::node_views::views_without;
use super::placement::DownNodes;
use super::volume_users::{nodes_of_siblings, reserve_users, undeployed_veto};
use super::{Decision, LeaderInput, MirrorRoom, affinity, disks, disposable, mirror_room};
use crate::prefetch::PrefetchState;

/// Volumes of a project that need one node, with their sizes.
pub type VolumeGroup = BTreeMap<VolumeName, Option<Bytes>>;

/// Volumes that are still to leave a drained node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueMove {
    pub project: ProjectName,
    pub volumes: VolumeGroup,
    pub from: NodeId,
    /// Their next node, or the reason of each node that can't be it.
    pub to: Result<NodeId, String>,
}

/// Returns the volumes that move together with this one.
pub fn group_of(cluster: &Cluster, volume: &VolumeId) -> VolumeGroup {
    let home = cluster.volumes.get(volume).map(|known| known.node);
    let size = |name: VolumeName| {
        let id = VolumeId::new(&volume.project, &name);
        let known = cluster.volumes.get(&id)?;
        let is_movable = cluster.supports(&id, Operation::Move) || name == volume.name;
        (Some(known.node) == home && !known.is_deleted && is_movable).then_some((name, known.size))
    };
    cluster.tied_volumes(volume).into_iter().filter_map(size).collect()
}

pub fn ids_of((project, volumes): (&ProjectName, &VolumeGroup)) -> impl Iterator<Item = VolumeId> {
    volumes.keys().map(move |name| VolumeId::new(project, name))
}

/// Returns a node that can run the users of these volumes, or each node's reason: that of their second copies, else a near one with
/// the most free memory. `veto` gives further reasons.
pub fn choose_node(
    cluster: &Cluster,
    down: &DownNodes,
    group: (&ProjectName, &VolumeGroup),
    veto: impl Fn(NodeId) -> Option<String>,
) -> Result<NodeId, String> {
    choose_node_for(cluster, down, group, Purpose::Move, veto)
}

pub(super) fn choose_node_for(
    cluster: &Cluster,
    down: &DownNodes,
    (project, volumes): (&ProjectName, &VolumeGroup),
    purpose: Purpose,
    veto: impl Fn(NodeId) -> Option<String>,
) -> Result<NodeId, String> {
    choose_node_with(cluster, down, (project, volumes), purpose, &|node| {
        let veto =
            veto(node.id).or_else(|| Some(disks::veto(cluster, (project, volumes), node.id)?.to_string()));
        veto.map_or_else(|| reserve_users(cluster, node, project, volumes), Err)
    })
}

/// As [`choose_node`]. `reserve` takes the room that is needed from a node, or gives a reason.
pub(super) fn choose_node_with(
    cluster: &Cluster,
    down: &DownNodes,
    (project, volumes): (&ProjectName, &VolumeGroup),
    purpose: Purpose,
    reserve: &dyn Fn(&mut NodeView<'_>) -> Result<(), String>,
) -> Result<NodeId, String> {
    let room = MirrorRoom::new(cluster, None);
    let mut nodes = views_without(cluster, down, &room);
    nodes.iter_mut().for_each(|node| node.residents.ignore_copies());
    let users = mirror_room::workloads_of(cluster, project, |name| volumes.contains_key(name));
    room.give_back(&mut nodes, |workload| users.contains(workload));
    for other in cluster
        .active_transfers()
        .filter(|it| it.changes_node() && !it.is_switch && (&it.project, &it.volumes) != (project, volumes))
    {
        if let Some(node) = nodes.iter_mut().find(|node| node.id == other.to) {
            // A move that doesn't fit fails by itself.
            let _ = reserve_users(cluster, node, &other.project, &other.volumes);
        }
    }
    let node_of_copy = |id: VolumeId| {
        let of_mirror = || cluster.mirror_of(&id).and_then(|it| it.plan.secondary.or(it.pair.secondary));
        cluster.standby(&id).map(|standby| standby.node).or_else(of_mirror)
    };
    let has_copies = ids_of((project, volumes)).find_map(node_of_copy);
    let home = ids_of((project, volumes)).find_map(|id| cluster.volumes.get(&id)).map(|volume| volume.node);
    let followers = followers_of(cluster, project, volumes);
    let siblings = nodes_of_siblings(cluster, project, volumes);
    let zone = |node: &NodeId| cluster.nodes.get(node).and_then(|it| it.zone());

    let (mut fitting, mut reasons) = (vec![], vec![]);
    for node in &mut nodes {
        match reserve(node) {
            Ok(()) => {
                let lacks_copies = Some(node.id) != has_copies;
                let site = home.map(|home| purpose.rank(cluster, home, node.id));
                // The volumes of several replicas spread as the replicas do: over nodes, then over zones.
                let on_node = siblings.iter().filter(|it| **it == node.id).count();
                let in_zone = siblings.iter().filter(|it| zone(it) == zone(&node.id)).count();
                let rank = (purpose == Purpose::Move && lacks_copies, (on_node, in_zone), site, lacks_copies);
                fitting.push((
                    rank,
                    !has_room(node, &followers),
                    std::cmp::Reverse(node.free.memory),
                    node.id,
                ));
            }
            Err(reason) if reason.is_empty() => {}
            Err(reason) => reasons.push(format!("{}: {reason}", node.name)),
        }
    }
    let none = || if reasons.is_empty() { "there is no other node".to_owned() } else { reasons.join("; ") };
    fitting.into_iter().min().map(|(.., node)| node).ok_or_else(none)
}

/// Returns a request for each replica that runs beside a user of some volumes.
fn followers_of<'a>(cluster: &'a Cluster, project: &ProjectName, volumes: &VolumeGroup) -> Vec<Request<'a>> {
    let services = cluster.projects.get(project).into_iter().flat_map(|it| it.services.values());
    services
        .filter(|it| it.spec.container.persistent_volumes().any(|mount| volumes.contains_key(&mount.name)))
        .map(|it| Workload { project: project.clone(), name: it.spec.name.clone() })
        .flat_map(|user| affinity::followers_in(cluster, &user))
        .collect()
}

/// Returns a reason if a planned move to a node would leave a service behind that must run beside a user. A failover doesn't ask.
pub fn follower_veto(
    cluster: &Cluster,
    (project, volumes): (&ProjectName, &VolumeGroup),
    node: NodeId,
) -> Option<String> {
    let node = cluster.nodes.get(&node)?;
    let followers = followers_of(cluster, project, volumes);
    let is_excluded = followers.iter().any(|follower| !super::meets_constraints(node, follower.place));
    is_excluded.then(|| "a service that runs `beside` the volume's user may not run there".to_owned())
}

fn has_room(node: &NodeView<'_>, requests: &[Request<'_>]) -> bool {
    let only = &mut [node.clone()];
    // The service that they follow isn't there yet.
    requests.iter().all(|request| {
        CandidateNodes::new(only, Request { member: None, ..*request }, []).place(only).is_ok()
    })
}

/// The veto against a node that isn't worth a word.
pub fn pass_over(is_passed_over: bool) -> Option<String> {
    is_passed_over.then(String::new)
}

/// Returns the volumes on drained nodes that aren't being moved yet. A drain that leaves volumes still switches mirrors.
pub fn due_moves(cluster: &Cluster, down: &DownNodes, now: Timestamp, timings: &Timings) -> Vec<DueMove> {
    let is_drained =
        |node: NodeId| !down.contains(&node) && cluster.nodes.get(&node).is_some_and(|it| it.drains);
    let (mut due, mut seen) = (vec![], BTreeSet::new());
    for (id, volume) in cluster.volumes.iter().filter(|(id, volume)| {
        is_drained(volume.node) && !volume.is_deleted && cluster.supports(id, Operation::Move)
    }) {
        let stays = !drains_volumes(cluster, volume.node) && switch_target(cluster, down, id).is_none();
        if stays || seen.contains(id) {
            continue;
        }
        let (project, volumes) = (&id.project, group_of(cluster, id));
        let ids: Vec<VolumeId> = ids_of((project, &volumes)).collect();
        let is_busy = volume.next_node().is_some() || ids.iter().any(|id| cluster.transfer_of(id).is_some());
        let missing = ids.iter().find(|id| cluster.volumes[*id].is_missing()).cloned();
        seen.extend(ids);
        if is_busy {
            continue;
        }
        let failure = |node: NodeId| {
            cluster.transfers.values().rev().filter(|it| it.to == node && it.has(id)).find_map(|it| match &it
                .state
            {
                TransferState::Failed { reason, at } if now < at.after(timings.failed_move_rest) => {
                    Some(reason.clone())
                }
                _ => None,
            })
        };
        let to = match cluster.level >= TRANSFERS {
            _ if let Some(id) = missing => Err(format!("the data of {id} is missing")),
            true => choose_node(cluster, down, (project, &volumes), |node| {
                pass_over(node == volume.node)
                    .or_else(|| failure(node))
                    .or_else(|| follower_veto(cluster, (project, &volumes), node))
                    .or_else(|| undeployed_veto(cluster, (project, &volumes), node))
            }),
            false => Err("volumes move once all nodes run this version of mill".to_owned()),
        };
        due.push(DueMove { project: project.clone(), volumes, from: volume.node, to });
    }
    due
}

pub(super) fn advance(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    for transfer in facts.cluster.active_transfers().filter(|transfer| transfer.makes_copies()) {
        let step = next_step(facts, idle, transfer, decision);
        decision.commands.extend(step.map(|step| DataCommand::AdvanceTransfer(transfer.id, step).into()));
    }
    // New replicas may take the node that a move would choose. The next decision knows of them.
    if facts.cluster.nodes.values().any(|node| node.drains) && !decision.takes_resources() {
        begin_move(facts, idle, decision);
    }
}

fn next_step(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    transfer: &Transfer,
    decision: &mut Decision,
) -> Option<TransferStep> {
    let cluster = facts.cluster;
    let is_away = idle.contains(&transfer.to) || transfer.from().is_some_and(|from| idle.contains(&from));
    let images = if transfer.changes_node() { fetch_images(facts, transfer, decision) } else { Ok(true) };
    match transfer.state {
        // Nodes of version 0.1 begin such a move of a deleted volume.
        _ if transfer.volumes.is_empty() => Some(TransferStep::Fail("the volume is deleted".to_owned())),
        _ if disposable::is_delayed_by(facts, idle, transfer) => {
            Some(TransferStep::Fail("the volume's node is down".to_owned()))
        }
        TransferState::Paused { .. } if is_away => Some(TransferStep::Resume),
        TransferState::Copying | TransferState::Copied if let Some(at) = abandon_time(facts, transfer) => {
            if facts.now < at {
                decision.wake_at(at);
            }
            (facts.now >= at).then(|| TransferStep::Fail("the new node is down".to_owned()))
        }
        TransferState::Copying if transfer.is_switch => {
            let mirror = transfer.volume_ids().find_map(|id| cluster.mirror_of(&id))?;
            match replacement_time(mirror, transfer.to, idle) {
                Some(at) if facts.now < at => decision.wake_at(at),
                Some(_) => {
                    let trouble = mirror.secondary_report.trouble.clone();
                    return Some(TransferStep::Fail(
                        trouble.unwrap_or_else(|| "the new node is down".to_owned()),
                    ));
                }
                None => {}
            }
            let has_copy = mirror.is_in_sync() && mirror.pair.secondary == Some(transfer.to);
            (has_copy && !is_away).then_some(TransferStep::Copied(Bytes(0)))
        }
        // The node completes a move, after the last changes.
        TransferState::Paused { at } => (transfer.from().is_none()
            && cluster.transfer_users(transfer).next().is_none())
        .then_some(TransferStep::Complete { paused_at: Some(at), bytes: transfer.bytes }),
        TransferState::Copied if !is_away && !cluster.transfer_users(transfer).any(|user| user.is_task) => {
            let group = (&transfer.project, &transfer.volumes);
            let room = || choose_node(cluster, idle, group, |node| pass_over(node != transfer.to)).map(drop);
            let has_room = if transfer.changes_node() { room() } else { Ok(()) };
            match has_room.and(images) {
                Ok(has_images) => has_images.then_some(TransferStep::Pause),
                Err(reason) => Some(TransferStep::Fail(cut(reason, VOLUME_REASON_CHARS_MAX))),
            }
        }
        _ => None,
    }
}

/// Returns the time at which a drain stops waiting for a move's new node that is down, and chooses another.
fn abandon_time(facts: &LeaderInput<'_>, transfer: &Transfer) -> Option<Timestamp> {
    let is_for_drain = matches!(transfer.kind, TransferKind::Move { is_for_drain: true, .. });
    if !is_for_drain || transfer.is_switch || !facts.down.contains(&transfer.to) {
        return None;
    }
    let name = &facts.cluster.nodes.get(&transfer.to)?.facts.name;
    let incident =
        facts.cluster.timeline.incidents.iter().find(|it| it.node == *name && it.ended_at.is_none())?;
    Some(incident.began_at.after(REPLACE_AFTER))
}

/// Has the new node fetch the images of the users. Returns true if it has them all.
fn fetch_images(
    facts: &LeaderInput<'_>,
    transfer: &Transfer,
    decision: &mut Decision,
) -> Result<bool, String> {
    let mut has_all = true;
    for user in facts.cluster.transfer_users(transfer).filter(|user| !user.is_task) {
        let Some(runnable) = facts.cluster.runnables.get(&user.version.hash) else { continue };
        want(&mut decision.fetches, transfer.to, runnable.container(), user.deploy);
        match facts.fetching.heard_of_all(transfer.to, runnable.container(), user.deploy) {
            Some(PrefetchState::Here) => {}
            Some(PrefetchState::Failing(failing)) if failing.is_final() => {
                return Err(format!(
                    "the node can't get the image of {}: {}",
                    user.workload.name, failing.last
                ));
            }
            _ => has_all = false,
        }
    }
    Ok(has_all)
}

/// One in each decision, so that the next one counts the room that this one takes.
fn begin_move(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    let cluster = facts.cluster;
    let has_turn = |from: NodeId| {
        cluster.active_transfers().count() < TRANSFERS_MAX
            && cluster.active_transfers().filter(|it| it.from() == Some(from)).count() < DRAIN_MOVES_MAX
    };
    let due = due_moves(cluster, idle, facts.now, facts.timings).into_iter();
    for (to, due) in due.filter_map(|due| Some((due.to.clone().ok()?, due))) {
        let ids: Vec<VolumeId> = ids_of((&due.project, &due.volumes)).collect();
        if ids.iter().any(|id| cluster.supports(id, Operation::Reattach)) {
            if ids.iter().flat_map(|id| cluster.volume_users(id)).any(|(user, _)| user.is_task) {
                continue;
            }
            return decision.commands.push(cluster.disk_step(ids, DiskStep::Leave(to)));
        }
        if !has_turn(due.from) {
            continue;
        }
        let kind = TransferKind::Move { from: due.from, is_for_drain: true };
        let transfer = new_transfer(cluster.next_transfer(facts.now), (due.project, due.volumes), to, kind);
        return decision.commands.push(DataCommand::BeginTransfer(transfer).into());
    }
}

pub fn new_transfer(
    id: TransferId,
    group: (ProjectName, VolumeGroup),
    to: NodeId,
    kind: TransferKind,
) -> Transfer {
    let (project, volumes) = group;
    Transfer {
        id,
        project,
        volumes,
        to,
        kind,
        state: TransferState::Copying,
        bytes: Bytes(0),
        standby: None,
        is_switch: false,
        clean_task: None,
        origins: [].into(),
    }
}
