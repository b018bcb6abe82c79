//! Lists, shows, resets and deletes persistent volumes.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mill_api::backups::{BackupStatus, RunningBackup};
use mill_api::status::Alarm;
use mill_api::volumes::{self, Volume, alarm};
use mill_api::{ApiError, Code};
use mill_control::backups::scheduled;
use mill_control::leader::transfers::due_moves;
use mill_fsm::{Cluster, Command, Rejected};
use mill_model::{NodeId, NodeName, VolumeId};
use mill_views::View;
use mill_views::disks::cloud_volume;
use mill_views::transfers::backup_status;
use mill_views::warnings::Warning;

use crate::backend::Backend;
use crate::http::caller::Caller;
use crate::http::refusal::rejected_write;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router
        .serve(volumes::LIST, list)
        .serve(volumes::GET, get)
        .serve(volumes::DELETE, delete)
        .serve(volumes::RESET, reset);
}

async fn list<B: Backend>(Call { server, caller, cluster, .. }: Call<B>) -> Answer<Vec<Volume>> {
    Ok(all(&server, &cluster, &caller).await.into_values().collect())
}

async fn get<B: Backend>(Call { server, caller, cluster, .. }: Call<B>, wanted: VolumeId) -> Answer<Volume> {
    let found = all(&server, &cluster, &caller).await.remove(&wanted);
    found.ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(wanted)))
}

/// All volumes, as their nodes find them if these answer.
pub(super) async fn all<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> BTreeMap<VolumeId, Volume> {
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
    let here = server.node_name();
    let others = match all.values().any(|volume| volume.node != here) {
        true => {
            server
                .ask_others(cluster, caller, |api, node| async move { Ok((node, api.volumes().await?)) })
                .await
        }
        false => vec![],
    };
    for (node, volumes) in others {
        for told in volumes.into_iter().filter(|volume| volume.node == node) {
            let Some(known) = all.get_mut(&told.id()).filter(|known| !known.node_removed) else { continue };
            let Volume { size, used, free, damaged, set_aside, backup, .. } = told;
            *known = Volume { size, used, free, damaged, set_aside, ..known.clone() };
            show_running(known, backup.and_then(|backup| backup.running));
        }
    }
    let own = all.values_mut().filter(|volume| volume.node == here && !volume.node_removed);
    join_all(own.map(|volume| measure(server, volume))).await;
    all
}

/// Adds what only this node knows of one of its volumes.
async fn measure<B: Backend>(server: &Server<B>, volume: &mut Volume) {
    show_running(volume, server.backend.volume_progress().backup(&volume.id()));
    let Some(status) = server.backend.volume_status(&volume.id()).await else { return };
    let size = if volume.cloud.is_some() { volume.size } else { status.size.unwrap_or_default() };
    (volume.size, volume.used, volume.free) = (size, status.used, status.free);
    volume.damaged = status.is_damaged;
    volume.set_aside = status.set_aside.iter().map(|path| path.display().to_string()).collect();
}

fn show_running(volume: &mut Volume, running: Option<RunningBackup>) {
    if running.is_some() {
        volume.backup.get_or_insert_default().running = running;
    }
}

/// A warning for each volume that has little room left or is damaged, and for foreign data that was found in its place.
pub(super) async fn warnings<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> Vec<String> {
    all(server, cluster, caller)
        .await
        .values()
        .flat_map(warnings_of)
        .map(|warning| warning.to_string())
        .collect()
}

/// The same of this node's volumes alone.
pub(super) async fn own_warnings<B: Backend>(server: &Server<B>, cluster: &Cluster) -> Vec<Warning> {
    let (view, here) = (server.view(cluster), server.node_name());
    let own = cluster.volumes.iter().filter(|(_, volume)| volume.node_name == here);
    let mut own: Vec<Volume> =
        own.filter_map(|(id, _)| describe(&view, id).ok().filter(|it| !it.node_removed)).collect();
    join_all(own.iter_mut().map(|volume| measure(server, volume))).await;
    own.iter().flat_map(warnings_of).collect()
}

fn warnings_of(volume: &Volume) -> Vec<Warning> {
    let (id, Volume { node, size, .. }) = (volume.id(), volume);
    let warning =
        |alarm, detail| Warning::new(alarm, &id, format!(": {id} {detail}")).in_project(&id.project);
    let trouble = alarm(volume.percent(), volume.damaged).map(|alarm| match volume.percent() {
        Some(percent) if !volume.damaged => warning(alarm, format!("has used {percent} % of {size}")),
        _ => warning(alarm, format!("on {node}")),
    });
    let aside =
        |path| warning(Alarm::VolumeSetAside, format!("began empty; the other data is at {node}:{path}"));
    let waits = volume.cloud.clone().and_then(|cloud| cloud.waits_for.zip(cloud.trouble));
    let waits = waits.map(|(step, trouble)| warning(Alarm::VolumeWaits, format!("for {step}: {trouble}")));
    trouble.into_iter().chain(waits).chain(volume.set_aside.iter().map(aside)).collect()
}

pub(super) fn describe(view: &View<'_>, id: &VolumeId) -> Answer<Volume> {
    let cluster = view.cluster;
    let volume =
        cluster.volumes.get(id).ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(id.clone())))?;
    let users: BTreeSet<_> = cluster.volume_users(id).map(|(alloc, _)| alloc.workload.name.clone()).collect();
    let mut users = users.into_iter();
    let state_failed = cluster.backup_store.as_ref().is_some_and(|store| {
        store.state_backups.failure.is_some() || store.status.saved.image_failure.is_some()
    });
    let backup = Some(backup_status(&volume.backups, scheduled(cluster, id, volume)));
    Ok(Volume {
        project: id.project.clone(),
        name: id.name.clone(),
        node: volume.node_name.clone(),
        node_removed: !cluster.nodes.contains_key(&volume.node),
        size: volume.size.unwrap_or_default(),
        used: None,
        free: None,
        used_by: users.next().or_else(|| cluster.volume_holder(id).map(|workload| workload.name)),
        shared_with: users.collect(),
        created_at: volume.created_at,
        deleted: volume.is_deleted,
        damaged: false,
        set_aside: vec![],
        moving_to: cluster
            .transfer_of(id)
            .filter(|it| it.from().is_some())
            .map(|it| it.to)
            .or(volume.next_node().filter(|_| !volume.is_deleted))
            .and_then(|to| node_name(cluster, to)),
        cloud: cloud_volume(view, id),
        stays_because: None,
        backup: backup
            .filter(|it| *it != BackupStatus::default())
            .map(|it| BackupStatus { state_failed, ..it }),
    })
}

fn node_name(cluster: &Cluster, node: NodeId) -> Option<NodeName> {
    cluster.nodes.get(&node).map(|node| node.facts.name.clone())
}

async fn delete<B: Backend>(call: Call<B>, id: VolumeId) -> Answer<Volume> {
    let told = describe(&call.server.view(&call.cluster), &id)?;
    if let Some(user) = told.used_by.as_ref().filter(|_| told.node_removed && told.cloud.is_none()) {
        return Err(ApiError::new(Code::Conflict, format!("`{}/{user}` uses the volume `{id}`", id.project))
            .because(format!("it waits for the data on {}, which left the cluster", told.node))
            .hint(format!(
                "`mill volume restore {id}` brings its last backup; with `mill volume reset {id}` it begins with an empty volume"
            )));
    }
    give_up(&call, told, Command::DeleteVolume(id)).await
}

async fn reset<B: Backend>(call: Call<B>, id: VolumeId) -> Answer<Volume> {
    let told = describe(&call.server.view(&call.cluster), &id)?;
    let node = &told.node;
    if call.cluster.volumes.get(&id).is_some_and(|volume| call.server.down().contains(&volume.node)) {
        return Err(ApiError::new(Code::Conflict, format!("the volume `{id}` is on {node}, which is down"))
            .because("its users may still run there, and write to it")
            .hint(format!("if {node} is gone for good, `mill remove {node}` comes first")));
    }
    if let Some((user, _)) = call.cluster.volume_users(&id).next() {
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
    give_up(&call, told, Command::ResetVolume(id)).await
}

async fn give_up<B: Backend>(
    Call { server, caller, .. }: &Call<B>,
    volume: Volume,
    command: Command,
) -> Answer<Volume> {
    let told = Volume { deleted: true, ..volume };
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

#[cfg(test)]
mod tests {
    use mill_model::{Bytes, Timestamp};

    use super::*;

    #[test]
    fn warnings_name_the_volume_and_its_trouble() {
        let volume = r#"{"project": "shop", "name": "data", "node": "node-1", "size": 1073741824, "created_at": "TIME"}"#;
        let volume: Volume =
            serde_json::from_str(&volume.replace("\"TIME\"", &serde_json::to_string(&Timestamp(0)).unwrap()))
                .unwrap();
        let filled =
            |used| Volume { used: Some(Bytes(used)), free: Some(Bytes(100 - used)), ..volume.clone() };
        let hurt = Volume { damaged: true, set_aside: vec!["/v/data.aside-1".into()], ..filled(99) };
        let all: Vec<String> = [filled(84), filled(85), filled(95), hurt]
            .iter()
            .flat_map(warnings_of)
            .map(|it| it.to_string())
            .collect();
        assert_eq!(
            all,
            [
                "a volume is nearly full: shop/data has used 85 % of 1G",
                "a volume is nearly full, and its writes are about to fail: shop/data has used 95 % of 1G",
                "a volume is damaged: shop/data on node-1",
                "foreign data had a volume's name: shop/data began empty; the other data is at node-1:/v/data.aside-1",
            ]
        );
    }
}
