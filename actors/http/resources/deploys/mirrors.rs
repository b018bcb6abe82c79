//! Announces the sizes that volumes get for their mirrors, and refuses mirrors for which the nodes lack the space.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_api::plan::{Warning, WarningCode};
use mill_api::volumes::Volume;
use mill_api::{ApiError, Code};
use mill_control::leader::DownNodes;
use mill_control::leader::availability::Layout;
use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::{keeps_anonymous_volume, mirrored_by, required_users};
use mill_fsm::{Cluster, DeployKind};
use mill_model::limits::{MIRROR_PORTS, MIRROR_SIZE_MIN};
use mill_model::mirror::automatic_size;
use mill_model::names::VolumeName;
use mill_model::{Bytes, ProjectSpec, ServiceSpec, VolumeId, Workload, WorkloadName};
use mill_views::plan::Notes;

use super::volume_sizes::{Rooms, rooms};
use crate::caller::Caller;
use crate::resources::top::human;
use crate::resources::volumes;
use crate::server::Server;

/// A volume that needs a mirror, with one of its users and the size in that one's config.
struct RequiredMirror<'a> {
    id: VolumeId,
    user: &'a WorkloadName,
    size: Option<Bytes>,
}

pub(super) async fn check(
    server: &Server,
    caller: &Caller,
    target: &ProjectSpec,
    notes: &mut Notes,
) -> Result<(), ApiError> {
    let cluster = server.cluster();
    let required = required_mirrors(&cluster, target);
    let first_warning = required.iter().find_map(|it| Some((it.user, single_copy(&cluster, &it.id)?)));
    let first_warning = first_warning.or_else(|| mirrors_apart(&cluster, target));
    let first_warning = first_warning.map(|(user, warning)| (user.clone(), warning));
    if let Some((user, warning)) =
        first_warning.or_else(|| displaced_mirror(&cluster, &server.down(), target))
    {
        notes.entry(user).or_default().push(warning);
    }

    let new: Vec<&RequiredMirror<'_>> =
        required.iter().filter(|it| cluster.mirror_of(&it.id).is_none()).collect();
    if new.is_empty() {
        return Ok(());
    }

    let known = volumes::all(server, &cluster, caller).await;
    let (mut rooms, _) = rooms(server, &cluster, caller).await?;
    let mut total = Bytes(0);
    let mut sizes = vec![];
    let mut last_user = None;
    for &RequiredMirror { ref id, user, size: configured } in new.iter().copied() {
        if cluster.nodes.values().any(|node| node.mesh.is_none()) {
            notes.entry(user.clone()).or_default().push(unencrypted(id));
        }
        let volume = known.get(id).filter(|volume| !volume.deleted);
        let size = match volume {
            Some(volume) if volume.size == Bytes(0) => {
                let size = automatic_size(volume.used.unwrap_or_default());
                reserve(&mut rooms, volume, size)?;
                notes.entry(user.clone()).or_default().push(first_size(volume, size));
                size
            }
            Some(volume) => volume.size.max(configured.unwrap_or_default()),
            None => configured.unwrap_or(MIRROR_SIZE_MIN),
        };
        total = Bytes(total.0.saturating_add(size.0));
        sizes.push((&id.name, size));
        last_user = Some(user);
    }
    if let Some(user) = last_user.filter(|_| total > MIRROR_SIZE_MIN) {
        notes.entry(user.clone()).or_default().push(reservation(total));
    }
    check_present_secondaries(&cluster, target, &sizes, &rooms)?;
    check_second_node(&cluster, target, new.iter().find_map(|it| known.get(&it.id)), total, &rooms)
}

/// Lists the named volumes of a config, and the anonymous ones that exist.
fn required_mirrors<'a>(cluster: &Cluster, target: &'a ProjectSpec) -> Vec<RequiredMirror<'a>> {
    let mirrored = mirrored_by(target);
    let mut required: Vec<RequiredMirror<'a>> = vec![];
    for user in target.volume_users() {
        for mount in user.container.persistent_volumes() {
            let id = VolumeId::new(&target.name, &mount.name);
            if mirrored.contains(&id) && required.iter().all(|it| it.id != id) {
                required.push(RequiredMirror { id, user: user.name, size: mount.size() });
            }
        }
    }

    for service in required_users(target, keeps_anonymous_volume) {
        let workload = Workload { project: target.name.clone(), name: service.name.clone() };
        let slots = cluster.slots(&workload, &service.container);
        let volumes = slots.first().into_iter().flat_map(|slot| &slot.volumes);
        let kept = volumes.filter(|(path, _)| !service.is_disposable(path));
        required.extend(kept.map(|(_, (id, _))| RequiredMirror {
            id: (*id).clone(),
            user: &service.name,
            size: None,
        }));
    }
    required
}

/// Warns of a volume that can't fail over at the end of the deploy. A new one gets its mirror before its services start.
fn single_copy(cluster: &Cluster, id: &VolumeId) -> Option<Warning> {
    let is_new = cluster.volumes.get(id).is_none_or(|volume| volume.is_deleted || volume.awaits_mirror);
    if is_new && cluster.level >= MIRROR_CHANGES {
        return None;
    }
    let (code, until) = match cluster.mirror_of(id).filter(|mirror| mirror.has(id)) {
        Some(mirror) if mirror.is_in_sync() => return None,
        Some(_) => {
            (WarningCode::MirrorPending, "its mirror has caught up, and a deploy doesn't wait for that")
        }
        None => (WarningCode::FirstMirror, "it is copied to its mirror, after the deploy"),
    };
    Some(Warning::new(
        code,
        format!("{id} has one copy, and can't fail over until {until}"),
        "`mill volume list` says `in sync` when it can",
    ))
}

/// Warns of volumes that a config makes fail over together, while their mirrors are on different nodes.
fn mirrors_apart<'a>(cluster: &Cluster, target: &'a ProjectSpec) -> Option<(&'a WorkloadName, Warning)> {
    target.volume_groups().into_iter().find_map(|group| {
        let mounts = group.iter().flat_map(|user| user.container.persistent_volumes());
        let ids = mounts.map(|mount| VolumeId::new(&target.name, &mount.name));
        let mut mirrored = ids.filter_map(|id| Some((cluster.mirror_of(&id)?.pair.secondary?, id)));
        let (node, first) = mirrored.next()?;
        let (_, second) = mirrored.find(|(other, _)| *other != node)?;
        let warning = Warning::new(
            WarningCode::FirstMirror,
            format!(
                "{first} and {second} can't fail over until their mirrors are on one node, after the deploy"
            ),
            "`mill volume list` says `in sync` when they can",
        );
        Some((group.first()?.name, warning))
    })
}

/// Warns of a mirror whose node no longer suits its services, as after a new constraint or a larger reservation.
pub(super) fn displaced_mirror(
    cluster: &Cluster,
    down: &DownNodes,
    target: &ProjectSpec,
) -> Option<(WorkloadName, Warning)> {
    cluster.mirrors.values().find(|mirror| mirror.project == target.name)?;
    let steps = cluster.preview(&Arc::new(target.clone()), DeployKind::Deploy, &BTreeSet::new());
    let none = DownNodes::new();
    let user = Layout::new(cluster, &none).after_deploy(down, target, &steps).displaced_user()?;
    let warning = Warning::new(
        WarningCode::FirstMirror,
        "its mirror's node no longer suits it, so it can't fail over until its data is copied to another, after the deploy",
        "`mill volume list` says `in sync` when it can",
    );
    Some((user.clone(), warning))
}

/// Warns of each anonymous volume that loses its mirror, because its service gets more than one replica.
pub(super) fn ended_by_scaling(cluster: &Cluster, target: &ProjectSpec) -> Vec<Warning> {
    let Some(project) = cluster.projects.get(&target.name) else { return vec![] };
    let loses_mirror = |next: &&ServiceSpec| {
        let is_mirrored =
            |spec: &ServiceSpec| spec.requires_high_availability() && keeps_anonymous_volume(spec);
        next.replicas > 1
            && project.services.get(&next.name).is_some_and(|present| is_mirrored(&present.spec))
    };
    let warning = |service: &ServiceSpec| {
        let warning = Warning::new(
            WarningCode::Other,
            "its anonymous volumes lose their mirror, because one of several replicas may start empty",
            "to keep the data through a failure, run one replica",
        );
        warning.about(&service.name)
    };
    target.services.iter().filter(loses_mirror).map(warning).collect()
}

fn reservation(total: Bytes) -> Warning {
    Warning::new(
        WarningCode::VolumeSize,
        format!(
            "the project's new mirrors reserve {} of disk space, and their volumes as much",
            human(total)
        ),
        format!(
            "a volume without a `size` takes at least {MIRROR_SIZE_MIN}; set one for those that stay small"
        ),
    )
}

fn unencrypted(id: &VolumeId) -> Warning {
    Warning::new(
        WarningCode::UnencryptedMirror,
        format!("the cluster has no mesh, so the mirror of {id} sends its data unencrypted"),
        format!(
            "use a private network, and open TCP ports {} to {} only between the nodes",
            MIRROR_PORTS.start,
            MIRROR_PORTS.end - 1
        ),
    )
}

fn first_size(volume: &Volume, size: Bytes) -> Warning {
    let id = volume.id();
    Warning::new(
        WarningCode::VolumeSize,
        format!(
            "for its mirror, {id} is copied into a volume of {size} that grows as it fills; its services then restart once"
        ),
        format!("to choose the size, first run `mill volume move {id} {} --size SIZE`", volume.node),
    )
}

fn reserve(rooms: &mut Rooms, volume: &Volume, size: Bytes) -> Result<(), ApiError> {
    let Some(room) = rooms.get_mut(&volume.node) else { return Ok(()) };
    let id = volume.id();
    *room = room.0.checked_sub(size.0).map(Bytes).ok_or_else(|| {
        ApiError::new(Code::Unplaceable, format!("not enough disk space to mirror {id}"))
            .because(format!(
                "it needs a size, and {size} is more than the {} that {} has available",
                human(*room),
                volume.node
            ))
            .hint(format!(
                "free some space, or choose a smaller size with `mill volume move {id} {} --size SIZE`",
                volume.node
            ))
    })?;
    Ok(())
}

/// A volume that is used together with a mirrored one needs the same secondary. Until it has that, neither can fail over.
fn check_present_secondaries(
    cluster: &Cluster,
    target: &ProjectSpec,
    new: &[(&VolumeName, Bytes)],
    rooms: &Rooms,
) -> Result<(), ApiError> {
    for group in target.volume_groups() {
        let names = || group.iter().flat_map(|user| user.container.persistent_volumes()).map(|it| &it.name);
        let mirror = names().find_map(|name| cluster.mirror_of(&VolumeId::new(&target.name, name)));
        let Some(node) = mirror.and_then(|mirror| cluster.nodes.get(&mirror.plan.secondary?)) else {
            continue;
        };
        let node = &node.facts.name;

        let joining = new.iter().filter(|(name, _)| names().any(|it| it == *name));
        let needed = Bytes(joining.fold(0, |sum, (_, size)| size.0.saturating_add(sum)));
        if let Some(room) = rooms.get(node).filter(|room| **room < needed) {
            let message = format!("not enough disk space to mirror the volumes of {}", target.name);
            return Err(ApiError::new(Code::Unplaceable, message)
                .because(format!(
                    "{node} has their mirror, and must reserve {} more, but has {} available",
                    human(needed),
                    human(*room)
                ))
                .hint(format!(
                    "free some space there, give new volumes a smaller `size`, or move the mirror with `mill drain {node}`"
                )));
        }
    }
    Ok(())
}

/// `existing` is one of the volumes, if any has its node already. A node that doesn't answer counts as large enough.
fn check_second_node(
    cluster: &Cluster,
    target: &ProjectSpec,
    existing: Option<&Volume>,
    total: Bytes,
    rooms: &Rooms,
) -> Result<(), ApiError> {
    let others = cluster.nodes.values().map(|node| &node.facts);
    let others = others.filter(|it| it.offer.mirrors && existing.is_none_or(|volume| volume.node != it.name));
    let (large, small): (Vec<_>, Vec<_>) =
        others.partition(|it| rooms.get(&it.name).is_none_or(|room| *room >= total));
    let needed = if existing.is_some() { 1 } else { 2 };
    // Without enough nodes that have DRBD, the verdict names that cause.
    if large.len() >= needed || large.len() + small.len() < needed {
        return Ok(());
    }
    let available: Vec<String> = small
        .iter()
        .filter_map(|it| Some(format!("{} has {}", it.name, human(*rooms.get(&it.name)?))))
        .collect();
    Err(ApiError::new(
        Code::Unplaceable,
        format!("not enough disk space to mirror the volumes of {}", target.name),
    )
    .because(format!("two nodes must each reserve {}, and {} available", human(total), available.join(", ")))
    .hint("free some space, or give new volumes a smaller `size`"))
}
