//! Tests which sizes of volumes a plan accepts, and the advice for a cloud volume that has lost its node.

use std::sync::Arc;

use mill_actors::backend::DiskUse;
use mill_api::ClientError;
use mill_api::deploys::DeployRequest;
use mill_api::standbys::PREVIEW;
use mill_api::top::DiskSpace;
use mill_fsm::cloud::{CloudCommand, Provider};
use mill_fsm::{Command, DeployKind, StopReason};
use mill_model::cloud::{ProviderName, Server};
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::{Bytes, NodeId, VolumeId};

use super::test_api::{TestApi, ca, member};
use super::world::{World, project, service};

/// A service with volumes, each written `NAME` or `NAME=SIZE`.
fn request(volumes: &str) -> DeployRequest {
    let line = |volume: &str| {
        let (name, size) = volume
            .split_once('=')
            .map_or((volume, String::new()), |(name, size)| (name, format!("size=\"{size}\"")));
        format!("volume \"{name}\" path=\"/{name}\" {size};")
    };
    let lines: String = volumes.split(' ').map(line).collect();
    DeployRequest::new(
        format!("service \"db\" {{ image \"r.test/db:1\"; {lines} }}"),
        "mill.kdl",
        "shop".parse().unwrap(),
    )
}

/// A node whose second disk can give 8G to volumes, with these deployed. It says of each that it has 1G.
async fn node_with(volumes: &str) -> TestApi {
    let room = Box::pin(TestApi::new(World::new())).await;
    room.member.send_replace(Some(Arc::new(member(&ca(), 0))));
    let [space, volume_space] = [(1, 4), (90, 100)]
        .map(|(used, size)| Some(DiskSpace { used: Bytes(used << 30), size: Bytes(size << 30) }));
    room.fake.disk_holds(DiskUse { space, volume_space, ..DiskUse::default() });
    room.api().deploy(&request(volumes)).await.unwrap();
    room.settle();
    room
}

async fn refusal(room: &TestApi, volumes: &str) -> Option<String> {
    match room.api().plan(&request(volumes)).await {
        Err(ClientError::Refused(refused)) => Some(refused.message),
        planned => planned.map(|_| None).unwrap(),
    }
}

#[tokio::test]
async fn sizes_that_the_disk_cannot_reserve_are_refused() {
    let room = node_with("a=1G").await;
    for (volumes, refused) in [
        ("a=9G", None),
        ("a=10G", Some("shop/a of 10G")),
        ("a=1G b=8G c", None),
        ("a=1G b=500G", Some("shop/b of 500G")),
        ("a=2G b=4G c=4G", Some("shop/c of 4G")),
    ] {
        let refused = refused.map(|volume| format!("not enough disk space for the volume {volume}"));
        assert_eq!(refusal(&room, volumes).await, refused, "{volumes}");
    }
}

#[tokio::test]
async fn smaller_size_is_refused_unless_it_is_deployed_already() {
    let room = node_with("a=500M").await;
    assert_eq!(refusal(&room, "a=600M").await.unwrap(), "the volume shop/a can't shrink from 1G to 600M");
    for volumes in ["a=500M", "a=1G", "a"] {
        assert_eq!(refusal(&room, volumes).await, None, "{volumes}");
    }
}

#[tokio::test]
async fn disk_that_holds_only_volumes_has_its_own_warning() {
    let room = node_with("a").await;
    let warnings = room.api().status().await.unwrap().warnings;
    assert!(
        warnings.contains(
            &"a node's disk is filling up: node-1 has used 90 % of the 100G for its volumes".to_owned()
        ),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn volume_does_not_change_its_kind() {
    let room = node_with("a=1G").await;
    let mut request = request("a=1G");
    request.source = request.source.replace("size=", "cloud=#true size=");
    let Err(ClientError::Refused(refused)) = room.api().plan(&request).await else { panic!("it is planned") };
    assert_eq!(
        refused.message,
        "the volume `shop/a` is on its node's own disk, and its type can't be changed"
    );
}

/// The cloud volume of `shop/db` is attached to a node that was removed.
fn with_stranded_cloud_volume() -> (World, VolumeId) {
    let mut world = World::new();
    let servers = [(NodeId(1), Server { id: 1, region: "near".to_owned() })].into();
    let provider = Provider {
        name: ProviderName::Hetzner,
        endpoint: None,
        sealed: [1].into(),
        has_old_key: false,
        servers,
    };
    world.apply(CloudCommand::SetProvider(Some(provider)).into()).unwrap();

    let id: VolumeId = "shop/data".parse().unwrap();
    let mount =
        VolumeMount::new(id.name.clone(), "/data", VolumeKind::Persistent { size: Some(Bytes(10 << 30)) });
    let mut db = service("db", "db:1", 1);
    db.container.volumes = vec![VolumeMount { cloud: true, ..mount }];
    world.begin(&project("shop", vec![db], vec![]), DeployKind::Deploy);
    while world.decide() {}

    let allocs = world.cluster.allocs.keys().cloned().collect();
    world.apply(Command::StopAllocs { allocs, reason: StopReason::Moved }).unwrap();
    while world.work() {}

    let volume = world.cluster.volumes.get_mut(&id).unwrap();
    volume.node = NodeId(2);
    volume.node_name = "node-2".parse().unwrap();
    (world, id)
}

#[tokio::test]
async fn failover_of_a_cloud_volume_does_not_recommend_a_restore() {
    let (world, id) = with_stranded_cloud_volume();
    let room = Box::pin(TestApi::new(world)).await;
    let Err(ClientError::Refused(refused)) = room.api().call(PREVIEW, &id, &()).await else {
        panic!("it can fail over")
    };
    assert_eq!(refused.code, mill_api::Code::Conflict);
    assert!(!refused.hint.as_ref().unwrap().contains("restore"), "{refused:?}");
    assert!(refused.reason.as_ref().unwrap().contains("cloud volume"), "{refused:?}");
}

#[test]
fn service_that_waits_for_a_cloud_volume_is_not_told_to_reset_it() {
    let (world, id) = with_stranded_cloud_volume();
    let db = super::world::workload("shop/db");
    let unplaceable = mill_control::leader::explain(&world.cluster, &Default::default(), &db).unwrap();
    let hint = mill_views::failures::volume_hint(&world.cluster, &id.project, &unplaceable).unwrap();
    assert!(!hint.contains("reset") && !hint.contains("restore"), "{hint}");
    assert!(hint.contains("`mill volume release shop/data`"), "{hint}");
}
