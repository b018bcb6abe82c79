//! Refuses sizes that a config's volumes can't get, before their services are stopped for them.
//!
//! # Why
//! - **The nodes are asked.** The state has only the sizes that deploys wanted, also those of deploys that failed. A node that
//!   doesn't answer refuses nothing here: it has the last word when it mounts the volume.
//! - **A size that is deployed already passes.** A rollback leaves a config with less than its volume has.

use std::collections::BTreeMap;

use mill_api::plan::{Warning, WarningCode};
use mill_api::volumes::Volume;
use mill_api::{ApiError, Code};
use mill_fsm::{Cluster, Project};
use mill_model::limits::DISK_RECLAIM_PERCENT;
use mill_model::spec::VolumeUser;
use mill_model::volume::reservable;
use mill_model::{Bytes, NodeName, ProjectSpec, VolumeId};
use mill_views::plan::Notes;

use super::privileges::may_run;
use crate::caller::Caller;
use crate::resources::top::{self, human};
use crate::resources::{replaced_data, transfers, volumes};
use crate::server::Server;

/// The room that each node which answers can still reserve.
pub(super) type Rooms = BTreeMap<NodeName, Bytes>;

pub(super) async fn check(
    server: &Server,
    caller: &Caller,
    target: &ProjectSpec,
    notes: &mut Notes,
) -> Result<(), ApiError> {
    let cluster = server.cluster();
    for service in
        target.services.iter().filter(|it| !it.backups.is_empty() && cluster.backup_store.is_none())
    {
        let message = "it isn't backed up until the cluster has a store".to_owned();
        let hint = Some("as an admin, run `mill backup store set LOCATION`".to_owned());
        notes.entry(service.name.clone()).or_default().push(Warning {
            code: WarningCode::NoBackupStore,
            diagnostic: None,
            message,
            hint,
        });
    }
    cluster.check_disks(target).map_err(|refusal| transfers::refused(&refusal))?;
    note_cloud_sizes(&cluster, target, notes);
    let present = cluster.projects.get(&target.name).map(Project::spec);
    let (deployed, mut wanted) = (present.as_ref().map(sizes).unwrap_or_default(), sizes(target));
    wanted.retain(|id, (size, _)| match cluster.volumes.get(id).is_some_and(|it| !it.is_deleted) {
        true => deployed.get(id).is_none_or(|(before, _)| before != size),
        false => size.is_some(),
    });
    if wanted.is_empty() {
        return Ok(());
    }
    // Right after `down -v`, the old volumes still have their space.
    let down = server.down();
    let is_leaving = |volume: &mill_fsm::volume::Volume| volume.is_deleted && !down.contains(&volume.node);
    server.reaches(|now| !wanted.keys().filter_map(|id| now.volumes.get(id)).any(is_leaving)).await;

    let (known, rooms) =
        tokio::join!(volumes::all(server, &cluster, caller), rooms(server, &cluster, caller));
    let (mut rooms, floors) = rooms?;
    for (id, (size, user)) in wanted {
        let before = rooms.clone();
        let warning = match (known.get(&id).filter(|volume| !volume.deleted), size) {
            (Some(volume), size) => check_change(volume, size, &mut rooms)?,
            (None, Some(size)) => check_new(&cluster, (&id, size), user, &mut rooms)?,
            (None, None) => None,
        };
        let cleared = rooms
            .iter()
            .find(|(node, room)| before.get(*node) != Some(room) && floors.get(*node) > Some(room));
        for warning in warning.into_iter().chain(cleared.map(|(node, _)| erases_deleted_data(&id, node))) {
            notes.entry(user.name.clone()).or_default().push(warning);
        }
    }
    Ok(())
}

/// Counts deleted data as free, because a node removes it when it needs the space. Also returns the room below which each
/// node does that.
pub(super) async fn rooms(
    server: &Server,
    cluster: &Cluster,
    caller: &Caller,
) -> Result<(Rooms, Rooms), ApiError> {
    let (top, replaced) =
        tokio::join!(top::whole(server, cluster, caller), replaced_data::all(server, caller));
    let replaced = replaced?;
    let mut rooms = Rooms::new();
    let mut floors = Rooms::new();
    for node in top.nodes {
        let Some(disk) = node.volume_disk else { continue };
        let own = replaced.iter().filter(|data| data.node.as_ref() == Some(&node.name));
        let reclaimable: u64 = own.filter_map(|data| data.reclaimable).map(|bytes| bytes.0).sum();
        if reclaimable > 0 {
            let margin = reservable(Bytes(disk.size.0 / 100 * (100 - DISK_RECLAIM_PERCENT)), disk.size);
            floors.insert(node.name.clone(), Bytes(reclaimable + margin.0));
        }
        let used = disk.used.0.saturating_sub(reclaimable);
        rooms.insert(node.name, reservable(Bytes(disk.size.0.saturating_sub(used)), disk.size));
    }
    Ok((rooms, floors))
}

fn erases_deleted_data(id: &VolumeId, node: &NodeName) -> Warning {
    Warning::new(
        WarningCode::DeletedDataErased,
        format!(
            "to make room for the volume {id}, {node} may erase deleted volumes that can still be reverted"
        ),
        "`mill volume replaced` lists them, and `mill volume revert VOLUME` brings one back",
    )
}

/// Warns of cloud volumes that will be larger than their config says, because they are paid for by their size.
fn note_cloud_sizes(cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    let Some(provider) = cluster.provider.as_ref().map(|provider| provider.name) else { return };
    for (user, mount) in
        target.volume_users().flat_map(|user| user.container.cloud_volumes().map(move |it| (user, it)))
    {
        let (id, asked) = (VolumeId::new(&target.name, &mount.name), mount.size().unwrap_or_default());
        let (has, sold) = (cluster.volumes.get(&id).and_then(|volume| volume.size), provider.size_for(asked));
        let message = match has {
            Some(has) if has > sold => format!("the volume {id} keeps its size of {has}: volumes only grow"),
            _ if has != Some(sold) && sold != asked => {
                format!("the volume {id} gets {sold}, the next size that {provider} has")
            }
            _ => continue,
        };
        notes.entry(user.name.clone()).or_default().push(Warning {
            code: WarningCode::VolumeSize,
            diagnostic: None,
            message,
            hint: None,
        });
    }
}

/// The size of each volume on a node's own disk, and one of its users.
fn sizes(spec: &ProjectSpec) -> BTreeMap<VolumeId, (Option<Bytes>, VolumeUser<'_>)> {
    let mounts =
        spec.volume_users().flat_map(|user| user.container.persistent_volumes().map(move |it| (it, user)));
    mounts
        .filter(|(mount, _)| !mount.cloud)
        .map(|(mount, user)| (VolumeId::new(&spec.name, &mount.name), (mount.size(), user)))
        .collect()
}

fn check_change(
    volume: &Volume,
    size: Option<Bytes>,
    rooms: &mut Rooms,
) -> Result<Option<Warning>, ApiError> {
    let (id, has) = (volume.id(), volume.size);
    let other_way = |size| {
        format!(
            "or first copy it into a volume of that size: `mill volume move {id} {} --size {size}`",
            volume.node
        )
    };
    match (has.nonzero(), size) {
        (None, None) => Ok(None),
        (Some(_), None) => Ok(Some(Warning {
            code: WarningCode::VolumeSize,
            diagnostic: None,
            message: format!("the volume {id} keeps its size of {has}"),
            hint: None,
        })),
        (None, Some(size)) => {
            Err(ApiError::new(Code::BadConfig, format!("the volume {id} can't get a size of {size}"))
                .because("it was created without one, as a directory of its node's disk")
                .hint(format!("leave the size out, {}", other_way(size))))
        }
        (Some(_), Some(size)) if size < has && volume.used.is_some() => {
            Err(ApiError::new(Code::BadConfig, format!("the volume {id} can't shrink from {has} to {size}"))
                .because("volumes only grow")
                .hint(format!("give it the size {has}, {}", other_way(size))))
        }
        (Some(_), Some(size)) => {
            let Some(room) = rooms.get_mut(&volume.node) else { return Ok(None) };
            let left = room.0.saturating_add(has.0).checked_sub(size.0.max(has.0));
            *room = left
                .map(Bytes)
                .ok_or_else(|| no_room(&id, size, &volume.node, Bytes(room.0.saturating_add(has.0))))?;
            Ok(None)
        }
    }
}

/// Counts a new volume against the node with the most room.
fn check_new(
    cluster: &Cluster,
    (id, size): (&VolumeId, Bytes),
    user: VolumeUser<'_>,
    rooms: &mut Rooms,
) -> Result<Option<Warning>, ApiError> {
    let home = cluster.volumes_of(&id.project, user.container).next().map(|(_, volume)| volume.node);
    let nodes = cluster
        .nodes
        .values()
        .filter(|node| home.map_or(may_run(node, user.place), |home| home == node.facts.id));
    let nodes: Vec<_> = nodes.map(|node| (&node.facts.name, rooms.get(&node.facts.name).copied())).collect();
    let Some((best, Some(room))) =
        nodes.iter().max_by_key(|(_, room)| room.unwrap_or(Bytes(u64::MAX))).copied()
    else {
        return Ok(None);
    };
    rooms.insert(
        best.clone(),
        Bytes(room.0.checked_sub(size.0).ok_or_else(|| no_room(id, size, best, room))?),
    );
    let short: Vec<&str> =
        nodes.iter().filter(|(_, room)| *room < Some(size)).map(|(name, _)| name.as_str()).collect();
    Ok((!short.is_empty()).then(|| Warning {
        code: WarningCode::VolumeSize,
        diagnostic: None,
        message: format!(
            "it may be placed on {}, which has no space for the volume {id}",
            short.join(" or ")
        ),
        hint: Some(format!("`place node=\"{best}\"` chooses a node with enough space")),
    }))
}

fn no_room(id: &VolumeId, size: Bytes, node: &NodeName, room: Bytes) -> ApiError {
    ApiError::new(Code::Unplaceable, format!("not enough disk space for the volume {id} of {size}"))
        .because(format!(
            "{node} has {} available: the full size is allocated up front, and a node keeps some space in reserve",
            human(room)
        ))
        .hint("reduce the size, or free disk space; a new volume without a size uses only the space of its data")
}
