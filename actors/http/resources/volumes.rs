//! Lists, shows and deletes persistent volumes.

use std::collections::BTreeMap;

use mill_api::status::Alarm;
use mill_api::volumes::{self, Volume};
use mill_fsm::{Cluster, Command, Rejected};
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::{Bytes, VolumeId};

use crate::http::backend::Backend;
use crate::http::caller::Caller;
use crate::http::refusal::rejected_write;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(volumes::LIST, list).serve(volumes::GET, get).serve(volumes::DELETE, delete);
}

async fn list<B: Backend>(Call { server, caller, cluster, .. }: Call<B>) -> Answer<Vec<Volume>> {
    Ok(all(&server, &cluster, &caller).await)
}

async fn get<B: Backend>(Call { server, caller, cluster, .. }: Call<B>, wanted: VolumeId) -> Answer<Volume> {
    let found = all(&server, &cluster, &caller).await.into_iter().find(|volume| id(volume) == wanted);
    found.ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(wanted)))
}

/// All volumes, with what the data of those takes whose nodes answer.
async fn all<B: Backend>(server: &Server<B>, cluster: &Cluster, caller: &Caller) -> Vec<Volume> {
    let mut all: Vec<Volume> = cluster.volumes.keys().filter_map(|id| describe(cluster, id)).collect();
    let here = server.node_name();
    let is_elsewhere = |volume: &Volume| volume.node != here;
    let others = match all.iter().any(is_elsewhere) {
        true => server.ask_others(cluster, caller, |api, _| async move { api.volumes().await }).await,
        false => vec![],
    };
    let told: BTreeMap<VolumeId, Bytes> =
        others.into_iter().flatten().filter_map(|volume| Some((id(&volume), volume.used?))).collect();
    for volume in &mut all {
        volume.used = match is_elsewhere(volume) {
            true => told.get(&id(volume)).copied(),
            false => server.backend.volume_used(&id(volume)).await,
        };
    }
    all
}

fn id(volume: &Volume) -> VolumeId {
    VolumeId { project: volume.project.clone(), name: volume.name.clone() }
}

/// A warning for each volume that has little room left.
pub(super) async fn warnings<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> Vec<String> {
    let all = all(server, cluster, caller).await;
    let is_full =
        |volume: &&Volume| volume.percent().is_some_and(|percent| percent >= VOLUME_NEARLY_FULL_PERCENT);
    let warn = |volume: &Volume| {
        let (alarm, percent) = (Alarm::VolumeFull.as_str(), volume.percent().unwrap_or_default());
        format!("{alarm}: {} has used {percent} % of {}", id(volume), volume.size)
    };
    all.iter().filter(is_full).map(warn).collect()
}

fn describe(cluster: &Cluster, id: &VolumeId) -> Option<Volume> {
    let volume = cluster.volumes.get(id)?;
    let user = cluster.volume_user(id).map(|alloc| alloc.workload.clone());
    Some(Volume {
        project: id.project.clone(),
        name: id.name.clone(),
        node: volume.node_name.clone(),
        node_removed: !cluster.nodes.contains_key(&volume.node),
        size: volume.size,
        used: None,
        used_by: user.or_else(|| cluster.volume_holder(id)).map(|workload| workload.name),
        created_at: volume.created_at,
        deleted: volume.is_deleted,
    })
}

async fn delete<B: Backend>(
    Call { server, caller, cluster: before, .. }: Call<B>,
    id: VolumeId,
) -> Answer<Volume> {
    let none = || rejected_write(&Rejected::NoSuchVolume(id.clone()));
    let told = Volume { deleted: true, ..describe(&before, &id).ok_or_else(none)? };
    server.propose(&caller.answering(&told), Command::DeleteVolume(id.clone())).await?;
    server.reaches(|cluster| cluster.volumes.get(&id).is_none_or(|volume| volume.is_deleted)).await;
    Ok(told)
}
