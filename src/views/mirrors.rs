//! Shows the mirrors of volumes, and finds their problems.

use std::collections::BTreeSet;

use mill_api::mirrors::MirrorStatus;
use mill_api::status::Alarm;
use mill_api::why::Reason;
use mill_control::leader::disks::is_away;
use mill_control::leader::mirrors::{LACKS_DRBD, choose_secondary, choose_successor, requires_zones};
use mill_control::leader::transfers::group_of;
use mill_fsm::mirror::{Growth, GrowthPhase, Mirror, MirrorPhase, OldCopy};
use mill_fsm::transfer::TransferState;
use mill_fsm::volume_kind::Backing;
use mill_fsm::zone::FAR;
use mill_fsm::{Alloc, Cluster};
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::{NodeId, VolumeId, Workload};

use crate::View;
use crate::warnings::Warning;
use crate::why;

/// Says how a node gets what a mirror needs.
pub const INSTALL_DRBD: &str =
    "`mill doctor` on each node names what it lacks; restart the daemon after the fix";

/// Returns `None` for a volume that has no mirror, and needs none.
pub fn status(view: &View<'_>, id: &VolumeId) -> Option<MirrorStatus> {
    let cluster = view.cluster;
    let delays_services = cluster.volumes.get(id).is_some_and(|volume| volume.awaits_mirror);
    let Some(mirror) = cluster.mirror_of(id).filter(|mirror| mirror.has(id)) else {
        let status = || MirrorStatus {
            problem: reason_for_none(view, id),
            delays_services,
            ..MirrorStatus::default()
        };
        let is_due = delays_services || cluster.volumes_to_mirror(&id.project).contains(&id.name);
        return is_due.then(status);
    };
    let problem = problem(view, mirror, id);
    let successor = successor(view, mirror, id);
    Some(MirrorStatus {
        node: mirror.pair.secondary.map(|node| view.node_name(node)),
        in_sync: mirror.is_in_sync() && problem.is_none() && cluster.unmirrored_neighbour(mirror).is_none(),
        copied_percent: mirror.primary_report.copied_percent.filter(|_| !mirror.is_in_sync()),
        problem,
        moving_to: successor.clone().and_then(Result::ok).map(|node| view.node_name(node)),
        stays_because: successor.and_then(Result::err),
        replaces: mirror.former.map(|copy| view.node_name(copy.node)),
        delays_services,
        round_trip_ms: distance_ms(cluster, mirror),
    })
}

/// Returns the round trip to a secondary that is far.
fn distance_ms(cluster: &Cluster, mirror: &Mirror) -> Option<u32> {
    let time = cluster.round_trip(mirror.pair.primary, mirror.pair.secondary?);
    u32::try_from(time.as_millis()).ok().filter(|_| time >= FAR)
}

/// Explains a replica that starts only when the mirror has its volume's new data.
pub(crate) fn wait_reason(view: &View<'_>, alloc: &Alloc) -> Option<Reason> {
    let mut volumes = view.cluster.mounts_of(alloc).filter_map(|mount| {
        let id = VolumeId::new(&alloc.workload.project, &mount.name);
        view.cluster.volumes.get(&id).filter(|volume| volume.awaits_mirror).map(|volume| (id, volume))
    });
    let (id, volume) = volumes.next()?;
    let hint = format!(
        "`mill volume list` shows the progress; `mill start {}` starts it now, with one copy",
        alloc.workload
    );
    Some(Reason {
        since: Some(alloc.status.since),
        alloc: Some(alloc.id.clone()),
        hint: (!volume.is_blank() && !alloc.is_task).then_some(hint),
        ..why::reason(format!("{} waits until the mirror of {id} is in sync", alloc.id))
    })
}

/// Explains each volume of a service that should have a mirror in sync, and has none.
pub(crate) fn single_copies(view: &View<'_>, workload: &Workload) -> Vec<Reason> {
    let mut ids = BTreeSet::new();
    for alloc in view.cluster.allocs_of(workload).filter(|alloc| alloc.is_wanted()) {
        ids.extend(view.cluster.mounts_of(alloc).map(|mount| VolumeId::new(&workload.project, &mount.name)));
    }
    let explain = |id: VolumeId| {
        let status = status(view, &id).filter(|status| !status.in_sync)?;
        let cause = match (status.problem, status.node) {
            (Some(problem), _) => problem,
            (None, Some(node)) => format!("its mirror on {node} is catching up"),
            (None, None) => "its mirror is being created".to_owned(),
        };
        Some(Reason {
            since: view.cluster.mirror_of(&id).filter(|it| !it.is_in_sync()).map(|it| it.unprotected_since),
            hint: Some("there is no automatic failover until `mill volume list` says `in sync`".to_owned()),
            ..why::reason(format!("{id} has one copy: {cause}"))
        })
    };
    ids.into_iter().filter_map(explain).collect()
}

/// Returns the node that replaces a secondary, or the reason for which none does. `None` if the secondary needn't go.
fn successor(view: &View<'_>, mirror: &Mirror, id: &VolumeId) -> Option<Result<NodeId, String>> {
    let cluster = view.cluster;
    let present = mirror.pair.secondary?;
    let planned = mirror.plan.secondary.filter(|node| *node != present);
    let is_drained = cluster.nodes.get(&present)?.drains_volumes();
    let group = group_of(cluster, id);
    let choose =
        || choose_successor(cluster, &view.down, (&id.project, &group), |node| !mirror.pair.has(node));
    if planned.is_none() && !is_drained {
        // The leader plans this move only after the deploy that causes it, and `mill up` looks at once.
        let is_unsuitable = !view.down.contains(&present)
            && !cluster.nodes.get(&present)?.drains
            && cluster.active_deploy(&id.project).is_none()
            && choose_secondary(cluster, &view.down, (&id.project, &group), |node| node == present).is_err();
        return if is_unsuitable { choose().ok().map(Ok) } else { None };
    }
    if is_away(cluster, &view.down, mirror.pair.primary) {
        return Some(Err(format!("{} is down", cluster.volumes.get(id)?.node_name)));
    }
    Some(planned.map_or_else(choose, Ok))
}

/// Returns the advice for a service that waits for a volume, if a person could fail over to its mirror.
pub fn failover_hint(cluster: &Cluster, id: &VolumeId) -> Option<String> {
    let mirror = cluster.mirror_of(id).filter(|mirror| mirror.has(id))?;
    let name = |node| cluster.nodes.get(&node).map(|node| &node.facts.name);
    if mirror.is_in_sync() {
        return Some(format!("its mirror on {} takes over automatically", name(mirror.pair.secondary?)?));
    }
    let OldCopy { node, complete_at } =
        mirror.old_copy().filter(|_| cluster.unmirrored_neighbour(mirror).is_none())?;
    Some(format!(
        "`mill volume failover {id}` starts it on the copy on {}, from {complete_at} or earlier",
        name(node)?
    ))
}

/// Returns the advice for a volume whose node is away, and whose mirror was being filled or compared.
pub fn salvage_hint(cluster: &Cluster, id: &VolumeId) -> Option<String> {
    let mirror = cluster.mirror_of(id).filter(|mirror| mirror.has(id) && !mirror.has_usable_copy())?;
    let node = &cluster.nodes.get(&mirror.pair.secondary?)?.facts.name;
    let home = &cluster.volumes.get(id)?.node_name;
    Some(format!(
        "start {home}, because the mirror on {node} wasn't in sync. If its disk is lost, `mill remove {home}` sets that copy aside. \
         Then restore a backup, or salvage the copy's files: `mill status` has its path"
    ))
}

/// One warning for each mirror that makes no progress. A node that is down has its own.
pub(crate) fn warnings(view: &View<'_>) -> Vec<Warning> {
    let warning = |mirror: &Mirror| {
        let id = mirror.volume_ids().chain(mirror.planned_ids()).next()?;
        let (id, trouble) = match obstacle(view, mirror, &id) {
            Some(obstacle) => (id, obstacle),
            None => refused_growth(view, mirror)?,
        };
        Some(Warning::new(Alarm::Mirror, &id, format!(": {id}: {trouble}")).in_project(&id.project))
    };
    let mirrors = || view.cluster.mirrors.values();
    mirrors().filter_map(warning).chain(mirrors().filter_map(|it| distance_warning(view, it))).collect()
}

/// A mirror that requires another zone is far on purpose, and one that moves is so only for a while.
fn distance_warning(view: &View<'_>, mirror: &Mirror) -> Option<Warning> {
    let cluster = view.cluster;
    let millis = distance_ms(cluster, mirror)?;
    let id = mirror.volume_ids().next()?;
    if cluster.transfer_of(&id).is_some() || requires_zones(cluster, (&id.project, &group_of(cluster, &id))) {
        return None;
    }

    let (primary, secondary) = (view.node_name(mirror.pair.primary), view.node_name(mirror.pair.secondary?));
    let detail = format!(": {id}: each waits {millis} ms for the way from {primary} to {secondary} and back");
    Some(Warning::new(Alarm::MirrorFar, &id, detail).in_project(&id.project))
}

/// Finds a volume that can't grow on its secondary. The mirror is still in sync.
fn refused_growth(view: &View<'_>, mirror: &Mirror) -> Option<(VolumeId, String)> {
    let secondary = view.node_name(mirror.pair.secondary?);
    mirror.volumes.iter().find_map(|(name, volume)| {
        let Growth { size, phase: GrowthPhase::Refused(reason) } = volume.growth.as_ref()? else { return None };
        let trouble = format!(
            "its mirror on {secondary} can't grow to {size}: {reason}. Free some space there, or `mill drain {secondary}`. When the volume is \
             {VOLUME_NEARLY_FULL_PERCENT}% full, it grows without its mirror"
        );
        Some((VolumeId::new(&mirror.project, name), trouble))
    })
}

fn problem(view: &View<'_>, mirror: &Mirror, id: &VolumeId) -> Option<String> {
    let cluster = view.cluster;
    own_problem(view, mirror, id).or_else(|| {
        // A neighbour that is getting its mirror is no problem.
        let other = cluster.unmirrored_neighbour(mirror)?;
        let reason = match cluster.mirror_of(&other) {
            Some(its_mirror) => own_problem(view, its_mirror, &other)?,
            None if cluster.volumes_to_mirror(&other.project).contains(&other.name) => {
                reason_for_none(view, &other)?
            }
            None => return Some(format!("its services also need {other}, which isn't mirrored")),
        };
        Some(format!("its services also need {other}: {reason}"))
    })
}

fn own_problem(view: &View<'_>, mirror: &Mirror, id: &VolumeId) -> Option<String> {
    obstacle(view, mirror, id).or_else(|| match mirror.pair.secondary {
        None => reason_for_none(view, id),
        Some(node) => view.down.contains(&node).then(|| format!("{} is down", view.node_name(node))),
    })
}

/// Returns the cause that the mirror's nodes know of, with its remedy.
fn obstacle(view: &View<'_>, mirror: &Mirror, id: &VolumeId) -> Option<String> {
    let cluster = view.cluster;
    let pair = mirror.pair;
    let primary = &cluster.volumes.get(id)?.node_name;
    let secondary = pair.secondary.map(|node| view.node_name(node));
    let failover = || failover_hint(cluster, id).filter(|_| !mirror.is_in_sync());
    if let (MirrorPhase::Ahead, Some(secondary)) = (pair.phase, &secondary) {
        return Some(format!(
            "the disk of {primary} has failed writes that {secondary} has, and {secondary} has restarted since. `mill volume failover {id}` continues on {secondary}"
        ));
    }
    if is_away(cluster, &view.down, pair.primary) {
        let Some(hint) = failover() else { return salvage_hint(cluster, id) };
        return Some(format!(
            "{primary} may have the newest data, but is down. Start it; if it is lost, {hint}"
        ));
    }

    let is_secondary_down = pair.secondary.is_some_and(|node| view.down.contains(&node));
    let Some(trouble) = &mirror.primary_report.trouble else {
        return mirror.secondary_report.trouble.clone().filter(|_| !is_secondary_down);
    };
    Some(match (secondary, failover()) {
        (Some(secondary), _) if is_secondary_down && pair.phase.involves_secondary() => {
            format!(
                "{trouble}. Start {secondary}; if it is lost, `mill remove {secondary}` lets {primary} continue"
            )
        }
        (_, Some(hint)) => format!("{trouble}. If that can't be fixed, {hint}"),
        (_, None) => trouble.clone(),
    })
}

/// Returns `None` if the volume is about to get its second copy.
fn reason_for_none(view: &View<'_>, id: &VolumeId) -> Option<String> {
    let cluster = view.cluster;
    let volume = cluster.volumes.get(id)?;
    if is_away(cluster, &view.down, volume.node) {
        return Some(format!("{} is down or removed", volume.node_name));
    }
    if volume.is_missing() {
        return Some(format!("{} doesn't find the data", volume.node_name));
    }
    if !cluster.can_mirror(volume.node) {
        return Some(format!("{} can't have a mirror: {LACKS_DRBD}", volume.node_name));
    }
    if let Some(trouble) = cluster.mirror_of(id).and_then(|mirror| mirror.primary_report.trouble.as_ref()) {
        return Some(trouble.clone());
    }
    if volume.backing() == Backing::Directory
        && let Some(TransferState::Failed { reason, .. }) =
            cluster.transfers.values().rfind(|it| it.has(id)).map(|it| &it.state)
    {
        return Some(format!("it can't be copied into a volume with a size: {reason}"));
    }
    let reason = choose_secondary(cluster, &view.down, (&id.project, &group_of(cluster, id)), |node| {
        node != volume.node
    })
    .err()?;
    Some(format!("no node can have its mirror: {reason}"))
}
