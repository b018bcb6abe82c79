//! Describes persistent volumes, and finds their problems.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mill_api::backups::{BackupStatus, RunningBackup};
use mill_api::status::Alarm;
use mill_api::volumes::{Volume, alarm};
use mill_control::backups::{is_excluded, long_pause, scheduled};
use mill_fsm::Cluster;
use mill_model::{NodeId, NodeName, VolumeId};
use mill_views::View;
use mill_views::disks::cloud_volume;
use mill_views::transfers::backup_status;
use mill_views::warnings::Warning;

use super::observer::Observer;

/// Adds what only this node knows of one of its volumes.
pub async fn measure(observer: &Observer, volume: &mut Volume) {
    show_running(volume, observer.backend.volume_progress().backup(&volume.id()));
    // With a leader, the confirmation is a matter of moments.
    volume.unconfirmed = observer.published.role.borrow().leader.is_none()
        && observer.backend.confirmations().is_pending(&observer.cluster(), &volume.id());
    let Some(status) = observer.backend.volume_status(&volume.id()).await else { return };
    let size = if volume.cloud.is_some() { volume.size } else { status.size.unwrap_or_default() };
    // The node measures its own place for a directory, which is empty.
    let used = status.used.filter(|_| volume.directory.is_none());
    (volume.size, volume.used, volume.free) = (size, used, status.free);
    volume.damaged = status.is_damaged;
    volume.set_aside = status.set_aside.iter().map(|path| path.display().to_string()).collect();
}

pub fn show_running(volume: &mut Volume, running: Option<RunningBackup>) {
    if running.is_some() {
        volume.backup.get_or_insert_default().running = running;
    }
}

/// Returns the warnings about volumes that only this node can give.
pub(crate) async fn own_warnings(observer: &Observer, cluster: &Cluster) -> Vec<Warning> {
    let (view, here) = (observer.view(cluster), observer.node_name());
    let own = cluster.volumes.iter().filter(|(_, volume)| volume.node_name == here);
    let mut own: Vec<Volume> =
        own.filter_map(|(id, _)| describe(&view, id).filter(|it| !it.node_removed)).collect();
    join_all(own.iter_mut().map(|volume| measure(observer, volume))).await;
    let stuck = stuck(observer).into_iter().map(|(id, reason)| stuck_warning(&id, &reason));
    let diverged = diverged(observer).await.into_iter().filter(|(id, _)| cluster.volumes.contains_key(id));
    let diverged = diverged.map(|(id, place)| diverged_warning(&id, &place));
    own.iter().flat_map(warnings_of).chain(stuck).chain(diverged).collect()
}

/// Lists the data that failovers have left on this node, as `NODE:PATH`.
pub async fn diverged(observer: &Observer) -> Vec<(VolumeId, String)> {
    let all = observer.backend.drivers().volumes.diverged().await.into_iter();
    all.map(|(id, path)| (id, format!("{}:{}", observer.node_name(), path.display()))).collect()
}

fn diverged_warning(id: &VolumeId, place: &str) -> Warning {
    let detail = format!(": the former data of {id} is at {place}");
    Warning::new(Alarm::VolumeDiverged, &place, detail).in_project(&id.project)
}

/// Describes the work on volumes that keeps failing on this node.
pub fn stuck(observer: &Observer) -> BTreeMap<VolumeId, String> {
    let here = observer.node_name();
    let stuck = observer.backend.volume_progress().stuck().into_iter();
    stuck
        .map(|(id, trouble)| {
            (id, format!("its {} keeps failing on {here}: {}", trouble.activity, trouble.error))
        })
        .collect()
}

fn stuck_warning(id: &VolumeId, reason: &str) -> Warning {
    Warning::new(Alarm::VolumeStuck, id, format!(": {id}: {reason}")).in_project(&id.project)
}

pub fn warnings_of(volume: &Volume) -> Vec<Warning> {
    let (id, Volume { node, size, .. }) = (volume.id(), volume);
    let warning =
        |alarm, detail| Warning::new(alarm, &id, format!(": {id} {detail}")).in_project(&id.project);
    let trouble = alarm(volume.percent(), volume.damaged).map(|alarm| match volume.percent() {
        Some(percent) if !volume.damaged => warning(alarm, format!("has used {percent} % of {size}")),
        _ => warning(alarm, format!("on {node}")),
    });
    let start =
        if volume.directory.is_some() { "was restored over other files" } else { "was created beside it" };
    let aside = |path| warning(Alarm::VolumeSetAside, format!("{start}; the other data is at {node}:{path}"));
    let waits = volume.cloud.clone().and_then(|cloud| cloud.waits_for.zip(cloud.trouble));
    let waits = waits.map(|(step, trouble)| warning(Alarm::VolumeWaits, format!("for {step}: {trouble}")));
    let stuck = volume.stuck.as_ref().map(|reason| stuck_warning(&id, reason));
    let diverged = volume.diverged.iter().map(|place| diverged_warning(&id, place));
    let unconfirmed = volume.unconfirmed.then(|| {
        warning(
            Alarm::VolumeUnconfirmed,
            format!("waits for the other nodes, or for `mill volume confirm {id}` on {node}"),
        )
    });
    trouble
        .into_iter()
        .chain(unconfirmed)
        .chain(waits)
        .chain(stuck)
        .chain(volume.set_aside.iter().map(aside))
        .chain(diverged)
        .collect()
}

pub fn describe(view: &View<'_>, id: &VolumeId) -> Option<Volume> {
    let cluster = view.cluster;
    let volume = cluster.volumes.get(id)?;
    let users: BTreeSet<_> = cluster.data_users(id).map(|(alloc, _)| alloc.workload.name.clone()).collect();
    let mut users = users.into_iter();
    let state_failed = cluster.backup_store.as_ref().is_some_and(|store| {
        store.state_backups.failure.is_some() || store.status.saved.image_failure.is_some()
    });
    let backup = Some(BackupStatus {
        excluded: cluster.backup_store.is_some() && is_excluded(cluster, id, volume),
        long_pause: long_pause(cluster, id),
        ..backup_status(&volume.backups, scheduled(cluster, id, volume))
    });
    Some(Volume {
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
        missing: volume.is_missing(),
        unconfirmed: false,
        recoverable: false,
        set_aside: vec![],
        moving_to: cluster
            .transfer_of(id)
            .filter(|it| it.changes_node())
            .map(|it| it.to)
            .or(volume.next_node().filter(|_| !volume.is_deleted))
            .and_then(|to| node_name(cluster, to)),
        cloud: cloud_volume(view, id),
        directory: volume.directory.clone(),
        stays_because: None,
        stuck: None,
        standby: None,
        mirror: mill_views::mirrors::status(view, id),
        diverged: vec![],
        backup: backup
            .filter(|it| *it != BackupStatus::default())
            .map(|it| BackupStatus { state_failed, ..it }),
    })
}

pub fn node_name(cluster: &Cluster, node: NodeId) -> Option<NodeName> {
    cluster.nodes.get(&node).map(|node| node.facts.name.clone())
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
                "foreign data had a volume's name: shop/data was created beside it; the other data is at node-1:/v/data.aside-1",
            ]
        );
    }
}
