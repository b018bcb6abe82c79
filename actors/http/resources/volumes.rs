//! Lists, shows, resets and deletes persistent volumes.

use std::collections::BTreeMap;

use futures::future::join_all;
use mill_actors::monitor::volumes::{diverged, measure, node_name, show_running, stuck, warnings_of};
use mill_api::volumes::{self, Volume};
use mill_api::{ApiError, Code};
use mill_control::leader::transfers::due_moves;
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, Command, Rejected};
use mill_model::VolumeId;
use mill_views::View;

use crate::caller::Caller;
use crate::refusal::rejected_write;
use crate::resources::deploys::node_data;
use crate::resources::replaced_budget;
use crate::resources::transfers::refused;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(volumes::LIST, list)
        .serve(volumes::GET, get)
        .serve(volumes::DELETE, delete)
        .serve(volumes::RESET, reset);
}

async fn list(Call { server, caller, cluster, .. }: Call) -> Answer<Vec<Volume>> {
    Ok(all(&server, &cluster, &caller).await.into_values().collect())
}

async fn get(Call { server, caller, cluster, .. }: Call, wanted: VolumeId) -> Answer<Volume> {
    let found = all(&server, &cluster, &caller).await.remove(&wanted);
    found.ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(wanted)))
}

/// All volumes, as their nodes find them if these answer.
pub(super) async fn all(server: &Server, cluster: &Cluster, caller: &Caller) -> BTreeMap<VolumeId, Volume> {
    // The room on other nodes depends on projects that the caller may not see.
    let whole = server.cluster();
    let view = server.view(&whole);
    let described = cluster.volumes.keys().filter_map(|id| Some((id.clone(), describe(&view, id).ok()?)));
    let mut all: BTreeMap<VolumeId, Volume> = described.collect();
    for due in due_moves(&whole, &server.down(), server.now(), &server.timings) {
        for name in due.volumes.keys() {
            let Some(volume) = all.get_mut(&VolumeId::new(&due.project, name)) else { continue };
            volume.moving_to = due.to.as_ref().ok().and_then(|node| node_name(cluster, *node));
            volume.stays_because = due.to.clone().err();
        }
    }
    for (id, standby) in mill_views::standbys::statuses(&view, server.now()) {
        all.entry(id).and_modify(|volume| volume.standby = Some(standby));
    }
    let here = server.node_name();
    let concerns_others = all.values().any(|volume| volume.node != here || volume.moving_to.is_some())
        || !cluster.leftovers.is_empty()
        || cluster.volumes.values().any(|volume| volume.copied_at.is_some());
    let mut others = vec![];
    if concerns_others {
        others = server
            .ask_others(cluster, caller, |api, node| async move { Ok((node, api.volumes().await?)) })
            .await;
    }
    let diverged_here = diverged(server).await;
    let stuck_elsewhere =
        others.iter().flat_map(|(_, volumes)| volumes).filter_map(|it| Some((it.id(), it.stuck.clone()?)));
    for (id, reason) in stuck_elsewhere.chain(stuck(server)) {
        all.entry(id).and_modify(|volume| volume.stuck = Some(reason));
    }
    let told = others.iter().flat_map(|(_, volumes)| volumes);
    let diverged_elsewhere = told.flat_map(|it| it.diverged.iter().map(|place| (it.id(), place.clone())));
    for (id, place) in diverged_here.into_iter().chain(diverged_elsewhere) {
        all.entry(id).and_modify(|volume| volume.diverged.push(place));
    }
    for (node, volumes) in others {
        for told in volumes.into_iter().filter(|volume| volume.node == node) {
            let Some(known) = all.get_mut(&told.id()).filter(|known| !known.node_removed) else { continue };
            let Volume { size, used, free, damaged, unconfirmed, set_aside, backup, .. } = told;
            *known = Volume { size, used, free, damaged, unconfirmed, set_aside, ..known.clone() };
            show_running(known, backup.and_then(|backup| backup.running));
        }
    }
    let own = all.values_mut().filter(|volume| volume.node == here && !volume.node_removed);
    join_all(own.map(|volume| measure(server, volume))).await;
    all
}

/// A warning for each volume that has little room left or is damaged, and for foreign data that was found in its place.
pub(super) async fn warnings(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<String> {
    all(server, cluster, caller)
        .await
        .values()
        .flat_map(warnings_of)
        .map(|warning| warning.to_string())
        .collect()
}

pub(super) fn describe(view: &View<'_>, id: &VolumeId) -> Answer<Volume> {
    mill_actors::monitor::volumes::describe(view, id)
        .ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(id.clone())))
}

/// Returns true if a volume's node has data that it would keep after a deletion.
pub(super) fn keeps_data(cluster: &Cluster, id: &VolumeId) -> bool {
    let has_data =
        cluster.volumes.get(id).is_some_and(|it| !it.is_missing() && cluster.nodes.contains_key(&it.node));
    has_data && cluster.is_recoverable(id)
}

async fn delete(call: Call, id: VolumeId) -> Answer<Volume> {
    let told = describe(&call.server.view(&call.cluster), &id)?;
    if let Some(user) = told.used_by.as_ref().filter(|_| told.node_removed && told.cloud.is_none()) {
        return Err(ApiError::new(Code::Conflict, format!("`{}/{user}` uses the volume `{id}`", id.project))
            .because(format!("it waits for the data on {}, which left the cluster", told.node))
            .hint(format!(
                "`mill volume restore {id}` restores its last backup; `mill volume reset {id}` starts with an empty volume"
            )));
    }
    give_up(&call, told, Command::DeleteVolume(id)).await
}

async fn reset(call: Call, id: VolumeId) -> Answer<Volume> {
    let mut told = describe(&call.server.view(&call.cluster), &id)?;
    if let Some(volume) = call.cluster.volumes.get(&id) {
        told.missing |= node_data::is_missing(&call.server, &call.cluster, &id, volume).await;
    }
    let node = &told.node;
    // If the files are gone already, a reset only accepts their loss.
    if !told.node_removed && !told.missing {
        call.cluster.check_operation(&id, Operation::Empty).map_err(|refusal| {
            let error = refused(&refusal);
            match &told.directory {
                Some(directory) => {
                    ApiError { message: format!("`{id}` is the directory {directory} of {node}"), ..error }
                }
                None => error,
            }
        })?;
    }
    if call.cluster.volumes.get(&id).is_some_and(|volume| call.server.down().contains(&volume.node)) {
        return Err(ApiError::new(Code::Conflict, format!("the volume `{id}` is on {node}, which is down"))
            .because("containers may still run there, and write to it")
            .hint(format!("if {node} is permanently gone, run `mill remove {node}` first")));
    }
    if let Some((user, _)) = call.cluster.volume_users(&id).find(|(user, _)| user.is_task || !told.missing) {
        let stop = if user.is_task {
            format!("mill kill {}", user.id)
        } else {
            format!("mill stop {}", user.workload)
        };
        return Err(ApiError::new(
            Code::Conflict,
            format!("`{}` runs with the volume `{id}`", user.workload),
        )
        .hint(format!("`{stop}` ends it")));
    }
    if !told.missing && keeps_data(&call.cluster, &id) {
        replaced_budget::check_kept_data(&call.server, &call.caller).await?;
    }
    give_up(&call, told, Command::ResetVolume(id)).await
}

async fn give_up(Call { server, caller, .. }: &Call, volume: Volume, command: Command) -> Answer<Volume> {
    let told = Volume { deleted: true, recoverable: keeps_data(&server.cluster(), &volume.id()), ..volume };
    server.propose(&caller.answering(&told), command).await?;
    let id = told.id();
    // A service that waited may have created it anew by then.
    server
        .reaches(|cluster| {
            cluster.volumes.get(&id).is_none_or(|it| it.is_deleted || it.created_at != told.created_at)
        })
        .await;
    Ok(told)
}
