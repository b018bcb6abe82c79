//! Tests the placement of replicas in a cluster of several nodes, by the nodes' labels.

use std::collections::BTreeSet;

use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::spec::{DeviceRequest, NodeMount, Place, UpdateOrder, defaults};
use mill_model::{AllocId, ServiceSpec, WorkloadName};

use super::*;

/// Two nodes in zone a, two in zone b; the first has no label.
fn zones() -> World {
    let mut world = World::new();
    for (id, zone) in [(2, "a"), (3, "a"), (4, "b"), (5, "b")] {
        world.join(id, 1024, &[("zone", zone)]);
    }
    world
}

fn placed(image: &str, replicas: u32, place: Vec<Place>) -> ServiceSpec {
    ServiceSpec { place, ..service("web", image, replicas, &[]) }
}

fn only(zone: &str) -> Place {
    Place::Label { label: "zone".into(), is: zone.into() }
}

fn begin(world: &mut World, service: ServiceSpec) -> DeployId {
    world.begin(&project("shop", vec![service], vec![]), DeployKind::Deploy)
}

fn workload() -> Workload {
    Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() }
}

#[test]
fn replicas_are_as_spread_after_updates_and_scalings_as_they_were_at_first() {
    let spread = vec![Place::Spread { label: "zone".into() }];
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut world = zones();
        for (image, replicas) in [("w1", 6), ("w2", 6), ("w3", 6), ("w3", 3), ("w4", 6)] {
            let mut service = placed(image, replicas, spread.clone());
            service.update.order = order;
            let id = begin(&mut world, service);
            world.settle("shop/web");
            assert_eq!(world.outcome(id), Outcome::Succeeded);
            let on = world.spread("shop/web");
            let zone = |nodes: &[u64]| nodes.iter().filter_map(|node| on.get(node)).sum::<u32>();
            let zones = [&[1][..], &[2, 3], &[4, 5]].map(zone);
            assert_eq!(zones, [replicas / 3; 3], "{order:?} {image}: {on:?}");
            assert!(replicas < 6 || on.len() == 5, "{order:?} {image}: {on:?}");
        }
    }
}

#[test]
fn a_replica_waits_for_a_node_with_its_label_and_stays_when_that_is_taken_away() {
    let mut world = zones();
    let id = begin(&mut world, placed("w1", 2, vec![only("c")]));
    world.settle("shop/web");
    assert!(world.deploy(id).is_active() && world.spread("shop/web").is_empty());
    assert!(world.fetching.asked.is_empty(), "no image is fetched that won't run");
    let refusal = explain(&world.cluster, &world.down, &workload()).unwrap();
    assert_eq!(refusal.misfits.len(), 5);
    assert_eq!(refusal.wants_label().as_deref(), Some("zone=c"));

    world.label(4, &[("zone", "c")], &[]);
    world.settle("shop/web");
    assert_eq!((world.outcome(id), world.spread("shop/web")), (Outcome::Succeeded, [(4, 2)].into()));

    world.label(4, &[], &["zone"]);
    let running = world.healthy("shop/web");
    assert!(!world.decide(), "nothing that runs is moved");
    assert_eq!(world.healthy("shop/web"), running);
    assert_eq!(explain(&world.cluster, &world.down, &workload()), None);
}

#[test]
fn a_stop_first_replica_goes_on_while_no_node_may_have_its_successor() {
    let mut world = zones();
    let stop_first = |image, place| {
        let mut service = placed(image, 2, place);
        service.update.order = UpdateOrder::StopFirst;
        service
    };
    begin(&mut world, stop_first("w1", vec![only("a")]));
    world.settle("shop/web");
    let before = world.healthy("shop/web");
    let id = begin(&mut world, stop_first("w2", vec![only("c")]));
    assert_eq!(world.settle("shop/web"), 2);
    world.pass(defaults::UPDATE_DEADLINE);
    assert_eq!(world.settle("shop/web"), 2);
    assert_eq!((world.outcome(id), world.healthy("shop/web")), (Outcome::Failed, before));
}

#[test]
fn images_are_fetched_and_a_plan_is_made_where_the_labels_are() {
    let mut world = zones();
    let target = project("shop", vec![placed("w1", 4, vec![only("b")])], vec![]);
    let steps = world.cluster.preview(&target, DeployKind::Deploy, &[].into());
    let web: WorkloadName = "web".parse().unwrap();
    let forecast = forecast(&world.cluster, &world.down, &target, &steps)[&web].clone();
    assert_eq!(forecast.placed, [(NodeId(4), 2), (NodeId(5), 2)].into());
    world.begin(&target, DeployKind::Deploy);
    world.decide();
    assert_eq!(world.fetching.asked.keys().copied().collect::<Vec<_>>(), [NodeId(4), NodeId(5)]);
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), [(4, 2), (5, 2)].into());
}

#[test]
fn tasks_that_are_asked_for_at_once_go_to_different_nodes() {
    let mut world = zones();
    for id in ["job-aaaa", "job-bbbb", "job-cccc", "job-dddd", "job-eeee"] {
        let (id, project) = (id.parse().unwrap(), "shop".parse().unwrap());
        let (spec, by) = (Arc::new(task("job", "job1")), "ann".to_owned());
        world.apply(Command::SpawnTask { id, project, spec, by }).unwrap();
    }
    world.decide();
    assert_eq!(world.spread("shop/job").len(), 5);
}

#[test]
fn task_prefers_the_node_that_has_its_image_to_an_empty_one() {
    let mut world = zones();
    world.begin(&project("shop", vec![placed("w1", 1, vec![only("b")])], vec![]), DeployKind::Deploy);
    world.decide();
    world.settle("shop/web");
    for (name, image) in [("same", "w1"), ("other", "job1")] {
        let id = format!("{name}-aaaa").parse().unwrap();
        let spec = Arc::new(task(name, image));
        world
            .apply(Command::SpawnTask { id, project: "shop".parse().unwrap(), spec, by: String::new() })
            .unwrap();
    }
    world.decide();
    assert_eq!(world.spread("shop/same"), world.spread("shop/web"));
    assert_ne!(world.spread("shop/other"), world.spread("shop/web"));
}

/// Has a replica's node give it back.
fn give_back(world: &mut World, id: &AllocId) {
    let alloc = &world.cluster.allocs[id];
    let (node, mut status) = (alloc.node, alloc.status.clone());
    (status.phase, status.failures, status.given_back) = (Phase::Waiting, 5, true);
    status.revision += 1;
    world.apply(Command::ReportAllocs { node, statuses: vec![status] }).unwrap();
}

#[test]
fn replica_that_keeps_failing_on_its_node_tries_each_other_once_and_then_stays() {
    let mut world = World::new();
    (2..=3).for_each(|id| world.join(id, 1024, &[]));
    begin(&mut world, placed("w1", 1, vec![]));
    world.settle("shop/web");
    let mut tried = vec![];
    for _ in 0..5 {
        let live = world.cluster.allocs.values().find(|alloc| alloc.is_wanted()).unwrap().clone();
        tried.push(live.node.0);
        give_back(&mut world, &live.id);
        while world.decide() {}
        assert!(world.cluster.allocs[&live.id].is_wanted(), "it has some time there");
        world.pass(Timings::default().failing_moves_after * 3);
        world.settle("shop/web");
    }
    let (moves, rest) = tried.split_at(3);
    assert_eq!(moves.iter().collect::<BTreeSet<_>>().len(), 3, "{tried:?}");
    assert!(rest.iter().all(|node| *node == moves[2]), "{tried:?}");
}

fn offers(world: &mut World, node: u64, mounts: &[&str], devices: &[&str]) {
    let [mounts, devices] = [mounts, devices].map(|all| all.iter().map(|text| (*text).to_owned()).collect());
    let facts = world.cluster.nodes[&NodeId(node)].facts.clone();
    world
        .apply(Command::RegisterNode(NodeFacts {
            offer: NodeOffer { mounts, devices, ..NodeOffer::default() },
            ..facts
        }))
        .unwrap();
}

#[test]
fn each_device_is_given_to_one_replica_and_passes_on_to_its_successor() {
    let mut world = zones();
    offers(&mut world, 2, &[], &["a.org/gpu=0", "a.org/gpu=1", "a.org/tpu=0"]);
    offers(&mut world, 3, &[], &["a.org/gpu=0"]);
    let wanting = |image, replicas| {
        let mut service = placed(image, replicas, vec![]);
        service.container.options.cdi_devices =
            vec![DeviceRequest { kind: "a.org/gpu".to_owned(), count: 1 }];
        service.update.order = UpdateOrder::StopFirst;
        service
    };
    for image in ["w1", "w2"] {
        let id = begin(&mut world, wanting(image, 3));
        world.settle("shop/web");
        assert_eq!(world.outcome(id), Outcome::Succeeded);
        let live = world.cluster.allocs.values().filter(|alloc| alloc.is_live());
        let given: BTreeSet<String> =
            live.map(|alloc| format!("{} {}", alloc.node, alloc.devices.join(" "))).collect();
        assert_eq!(given, ["2 a.org/gpu=0", "2 a.org/gpu=1", "3 a.org/gpu=0"].map(str::to_owned).into());
    }
    begin(&mut world, wanting("w2", 4));
    world.settle("shop/web");
    let refusal = explain(&world.cluster, &world.down, &workload()).unwrap();
    let reasons: BTreeSet<String> = refusal.misfits.values().map(ToString::to_string).collect();
    assert_eq!(reasons, ["0 a.org/gpu free, 1 wanted", "has no a.org/gpu"].map(str::to_owned).into());
}

#[test]
fn replicas_with_a_mount_run_where_a_node_allows_it() {
    let mut world = zones();
    offers(&mut world, 2, &["/srv/dat"], &[]);
    offers(&mut world, 4, &["/srv"], &[]);
    let mut service = placed("w1", 2, vec![]);
    service.container.options.mounts = vec![NodeMount::new("/srv/data", "/data", false)];
    begin(&mut world, service);
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), [(4, 2)].into());
}

#[test]
fn replicas_with_host_ports_get_a_node_each() {
    let mut world = World::new();
    world.join(2, 8192, &[]);
    let on_host = |name, replicas| {
        let mut spec = service(name, name, replicas, &[]);
        spec.container.options.network.mode = mill_model::spec::NetworkMode::Host;
        let number = 8123.try_into().unwrap();
        spec.container.ports =
            vec![mill_model::ports::Port { name: None, number, protocol: Default::default() }];
        spec
    };
    world.begin(&project("home", vec![on_host("hub", 3)], vec![]), DeployKind::Deploy);
    world.settle("home/hub");
    assert_eq!(world.spread("home/hub"), [(1, 1), (2, 1)].into());
    world.begin(&project("other", vec![on_host("hub", 1)], vec![]), DeployKind::Deploy);
    world.settle("other/hub");
    let why = explain(
        &world.cluster,
        &world.down,
        &Workload { project: "other".parse().unwrap(), name: "hub".parse().unwrap() },
    )
    .unwrap();
    assert!(
        why.misfits
            .values()
            .all(|misfit| misfit.to_string().ends_with("binds one of its ports in host mode"))
    );
}
