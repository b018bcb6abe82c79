//! Tests the placement of services that share volumes, and the handover of a volume to another service.

use mill_fsm::cloud::{CloudCommand, DiskStep, Provider};
use mill_fsm::transfer::TransferKind;
use mill_fsm::{DataCommand, DataRefusal, NewDeploy};
use mill_model::cloud::{ProviderName, Server};
use mill_model::spec::{Place, UpdateOrder, VolumeKind, VolumeMount};
use mill_model::{ServiceSpec, VolumeId};

use super::*;
use crate::leader::transfers::new_transfer;

/// The third node has the label `disk=ssd`.
pub(super) fn three_nodes() -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    world.join(3, 1024, &[("disk", "ssd")]);
    world
}

pub(super) fn mounting(name: &str, volumes: &[&str], shared: bool) -> ServiceSpec {
    let mut spec = service(name, name, 1, &[]);
    let mount = |name: &&str| VolumeMount {
        shared,
        ..VolumeMount::new(name.parse().unwrap(), format!("/{name}"), VolumeKind::Persistent { size: None })
    };
    spec.container.volumes = volumes.iter().map(mount).collect();
    spec.update.order = UpdateOrder::StopFirst;
    spec
}

/// Deploys the services, and returns the nodes of their replicas. The forecast has named the same.
pub(super) fn deploy(world: &mut World, services: Vec<ServiceSpec>) -> Vec<BTreeMap<u64, u32>> {
    let target = project("shop", services, vec![]);
    let id = world.begin(&target, DeployKind::Deploy);
    let forecasts = forecast(&world.cluster, &world.down, &target, world.deploy(id).steps.values());
    world.settle("shop/a");
    assert_eq!(world.outcome(id), Outcome::Succeeded);
    let spread = |name: &mill_model::WorkloadName| world.spread(&format!("shop/{name}"));
    for (name, forecast) in &forecasts {
        assert!(
            forecast.placed.keys().map(|node| node.0).eq(spread(name).into_keys()),
            "{name}: {forecast:?}"
        );
    }
    target.services.iter().map(|service| spread(&service.name)).collect()
}

#[test]
fn chain_of_sharers_goes_to_one_node_with_all_replicas() {
    let many = ServiceSpec { replicas: 3, ..mounting("a", &["x"], true) };
    let services = vec![many, mounting("b", &["y"], true), mounting("c", &["x", "y"], true)];
    assert_eq!(deploy(&mut three_nodes(), services), [[(1, 3)].into(), [(1, 1)].into(), [(1, 1)].into()]);
}

#[test]
fn first_sharer_goes_where_a_later_one_may_run() {
    let mut late = mounting("b", &["x"], true);
    late.depends_on = vec!["a".parse().unwrap()];
    late.place = vec![Place::Label { label: "disk".into(), is: "ssd".into() }];
    assert_eq!(deploy(&mut three_nodes(), vec![mounting("a", &["x"], true), late]), vec![[(3, 1)].into(); 2]);
}

/// Two nodes that are servers of a provider.
fn two_servers() -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    let servers = [1, 2].map(|id| (NodeId(id), Server { id, region: "near".to_owned() })).into();
    let provider = Provider {
        name: ProviderName::DigitalOcean,
        endpoint: None,
        sealed: [1].into(),
        has_old_key: false,
        servers,
    };
    world.apply(CloudCommand::SetProvider(Some(provider)).into()).unwrap();
    world
}

fn mounting_cloud(name: &str, volumes: &[&str]) -> ServiceSpec {
    let mut spec = mounting(name, volumes, false);
    for mount in &mut spec.container.volumes {
        mount.cloud = true;
        mount.kind = VolumeKind::Persistent { size: Some(Bytes(1 << 30)) };
    }
    spec
}

#[test]
fn restore_does_not_create_a_declared_cloud_volume_on_a_node_disk() {
    let mut world = two_servers();
    world.begin(&project("shop", vec![mounting_cloud("a", &["data", "wal"])], vec![]), DeployKind::Deploy);
    while world.decide() {}
    let [data, wal]: [VolumeId; 2] = ["shop/data", "shop/wal"].map(|id| id.parse().unwrap());
    let size = Bytes(1 << 30);
    world.apply(world.cluster.disk_step([data.clone()], DiskStep::Mounted(size))).unwrap();
    // The state after a reset, once the provider has destroyed the volume.
    world.cluster.volumes.remove(&wal);

    let restore = |world: &mut World, ids: &[&VolumeId]| {
        let volumes = ids.iter().map(|id| (id.name.clone(), Some(size))).collect();
        let id = world.cluster.next_transfer(world.now);
        let node = world.cluster.volumes[&data].node;
        let kind = TransferKind::Restore { backup: "ab".to_owned() };
        let transfer = new_transfer(id, (data.project.clone(), volumes), node, kind);
        world.apply(DataCommand::BeginTransfer(transfer).into()).map(drop)
    };
    assert_eq!(restore(&mut world, &[&data, &wal]), Err(DataRefusal::CloudNotMounted(wal.clone()).into()));
    assert_eq!(restore(&mut world, &[&data]), Ok(()));
}

#[test]
fn cloud_volume_is_not_declared_while_an_import_creates_a_volume_of_its_name() {
    let mut world = two_servers();
    let data: VolumeId = "shop/data".parse().unwrap();
    let id = world.cluster.next_transfer(world.now);
    let volumes = [(data.name.clone(), None)].into();
    let import = new_transfer(id, (data.project.clone(), volumes), NodeId(1), TransferKind::Import);
    world.apply(DataCommand::BeginTransfer(import).into()).unwrap();

    let mut deploy = |volume| {
        let target = project("shop", vec![mounting_cloud("a", &[volume])], vec![]);
        world.apply(Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, target, "test"))).map(drop)
    };
    assert_eq!(deploy("data"), Err(DataRefusal::InTransfer(data).into()));
    assert_eq!(deploy("other"), Ok(()));
}

#[test]
fn server_gets_no_more_cloud_volumes_than_its_provider_attaches() {
    let mut world = two_servers();
    let with_eight = |name: &str| {
        let names: Vec<String> = (0..8).map(|number| format!("{name}-{number}")).collect();
        mounting_cloud(name, &names.iter().map(String::as_str).collect::<Vec<_>>())
    };
    world.begin(&project("shop", ["a", "b", "c"].map(with_eight).into(), vec![]), DeployKind::Deploy);
    while world.decide() {}
    let on = |node| world.cluster.disks().filter(|(_, volume, _)| volume.node == NodeId(node)).count();
    assert_eq!([on(1), on(2)], [8, 8], "the third service waits");
    let (_, next) = disks::next_node(&world.cluster, &world.down, &"shop/a-0".parse().unwrap(), None);
    assert!(next.unwrap_err().contains("15 cloud volumes"));
}

#[test]
fn first_sharer_goes_where_all_have_room() {
    let mut world = three_nodes();
    world.join(4, 1536, &[]);
    let mut other = service("other", "other", 1, &[]);
    other.container.resources.memory = Bytes(200 << 20);
    other.place = vec![Place::Node { name: "node-4".parse().unwrap() }];
    world.begin(&project("blog", vec![other], vec![]), DeployKind::Deploy);
    world.settle("blog/other");
    let mut large = mounting("b", &["x"], true);
    large.container.resources.memory = Bytes(1000 << 20);
    assert_eq!(deploy(&mut world, vec![mounting("a", &["x"], true), large]), vec![[(4, 1)].into(); 2]);
}

#[test]
fn sharers_that_no_node_suits_create_no_volume_and_say_why() {
    let mut world = three_nodes();
    let on = |name, node: &str| ServiceSpec {
        place: vec![Place::Node { name: node.parse().unwrap() }],
        ..mounting(name, &["x"], true)
    };
    world.begin(&project("shop", vec![on("a", "node-1"), on("b", "node-2")], vec![]), DeployKind::Deploy);
    world.settle("shop/a");
    assert!(world.cluster.volumes.is_empty());
    let first = Workload { project: "shop".parse().unwrap(), name: "a".parse().unwrap() };
    let refusal = explain(&world.cluster, &world.down, &first).unwrap();
    let first = refusal.misfits.values().next().unwrap().to_string();
    assert_eq!(first, "can't run b, which shares a volume: it belongs on node-2");
}

#[test]
fn update_is_unplaceable_only_if_the_old_replica_frees_too_little() {
    for (mib, is_unplaceable) in [(1000, false), (2000, true)] {
        let mut world = three_nodes();
        let mut db = mounting("a", &["x"], false);
        db.container.resources.memory = Bytes(900 << 20);
        deploy(&mut world, vec![db.clone()]);

        db.container.resources.memory = Bytes(mib << 20);
        let id = world.begin(&project("shop", vec![db], vec![]), DeployKind::Deploy);
        world.decide();
        assert_eq!((world.state(id, "a"), world.healthy("shop/a").len()), (StepState::Rolling, 1));
        let workload = Workload { project: "shop".parse().unwrap(), name: "a".parse().unwrap() };
        assert_eq!(explain(&world.cluster, &world.down, &workload).is_some(), is_unplaceable, "{mib}M");
    }
}

#[test]
fn renamed_service_gets_its_volume_after_the_old_one_has_ended() {
    for shared in [false, true] {
        let mut world = three_nodes();
        deploy(&mut world, vec![mounting("a", &["x"], shared)]);
        let id =
            world.begin(&project("shop", vec![mounting("b", &["x"], shared)], vec![]), DeployKind::Deploy);
        while world.decide() | world.work() {
            assert!(world.cluster.volume_users(&"shop/x".parse().unwrap()).count() <= 1, "shared: {shared}");
        }
        world.settle("shop/b");
        assert_eq!((world.outcome(id), world.healthy("shop/b").len()), (Outcome::Succeeded, 1));
    }
}

#[test]
fn new_volumes_of_a_project_share_a_node_unless_they_are_replicas_or_do_not_fit() {
    for (has_same_image, percent, is_together) in [(false, 30, true), (true, 30, false), (false, 60, false)] {
        let mut world = World::new();
        let whole = world.cluster.nodes[&NodeId(1)].facts.capacity.memory.0;
        world.join(2, whole >> 20, &[]);
        let mut services = vec![mounting("db", &["rows"], false), mounting("web", &["uploads"], false)];
        if has_same_image {
            services[1].container.image = services[0].container.image.clone();
        }
        for service in &mut services {
            service.container.resources.memory = Bytes(whole / 100 * percent);
        }

        let deploy = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(world.outcome(deploy), Outcome::Succeeded);
        assert_eq!(world.spread("shop/db") == world.spread("shop/web"), is_together);
    }
}

#[test]
fn volume_becomes_shared_and_exclusive_again_while_its_service_runs() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = three_nodes();
        deploy(&mut world, vec![mounting("a", &["x"], false)]);
        let mut two = ServiceSpec { replicas: 2, ..mounting("a", &["x"], true) };
        two.update.order = order;
        let id = world.begin(&project("shop", vec![two], vec![]), DeployKind::Deploy);
        assert_eq!(world.settle("shop/a"), 1);
        assert_eq!((world.outcome(id), world.spread("shop/a")), (Outcome::Succeeded, [(1, 2)].into()));

        assert_eq!(deploy(&mut world, vec![mounting("a", &["x"], false)]), [[(1, 1)].into()]);
    }
}

#[test]
fn service_waits_for_a_dependency_that_begins_to_share_its_volume_without_a_deadlock() {
    let mut world = three_nodes();
    deploy(&mut world, vec![mounting("a", &["x"], false)]);
    let dependent = ServiceSpec { depends_on: vec!["b".parse().unwrap()], ..mounting("a", &["x"], true) };
    deploy(&mut world, vec![dependent, mounting("b", &["x"], true)]);

    // Now the dependency keeps the volume for itself.
    let dependent = ServiceSpec { depends_on: vec!["b".parse().unwrap()], ..mounting("a", &[], false) };
    let id = world
        .begin(&project("shop", vec![dependent, mounting("b", &["x"], false)], vec![]), DeployKind::Deploy);
    world.settle("shop/a");
    assert_eq!(world.outcome(id), Outcome::Succeeded);
}

#[test]
fn service_whose_volumes_have_come_apart_waits_with_a_reason() {
    let mut world = three_nodes();
    deploy(&mut world, vec![mounting("a", &["data", "wal"], false)]);
    let [data, wal]: [VolumeId; 2] = ["shop/data", "shop/wal"].map(|id| id.parse().unwrap());
    world.apply(Command::RemoveNode(world.cluster.volumes[&data].node)).unwrap();
    for (id, node) in [data, wal].into_iter().zip(world.cluster.nodes.clone().keys()) {
        world.apply(Command::AdoptVolume { id, node: *node }).unwrap();
    }

    world.settle("shop/a");
    let service = Workload { project: "shop".parse().unwrap(), name: "a".parse().unwrap() };
    assert!(explain(&world.cluster, &world.down, &service).is_some());
}
