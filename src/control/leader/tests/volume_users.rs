//! Tests that a drain or a failover takes a volume to a node on which all that depends on it can start.

use mill_fsm::DataCommand;
use mill_fsm::transfer::{TransferState, TransferStep};
use mill_model::ports::Port;
use mill_model::spec::{AnonymousVolume, NetworkMode, Place, UpdateOrder};

use super::super::availability::Layout;
use super::super::excluded_replica_volume;
use super::sidecars::{owner, sidecar};
use super::volumes::{mounting, three_nodes};
use super::*;

fn deploy(world: &mut World, name: &str, services: Vec<ServiceSpec>) {
    let watched = format!("{name}/{}", services[0].name);
    let id = world.begin(&project(name, services, vec![]), DeployKind::Deploy);
    world.settle(&watched);
    assert_eq!(world.outcome(id), Outcome::Succeeded);
}

/// Drains nodes together, and completes the moves.
fn drain(world: &mut World, nodes: &[u64]) {
    world.apply(Command::DrainNodes(nodes.iter().copied().map(NodeId).collect())).unwrap();
    loop {
        while world.decide() | world.work() {}
        let Some(transfer) = world.cluster.active_transfers().next().cloned() else { return };
        let step = match transfer.state {
            TransferState::Paused { at } => TransferStep::Complete { paused_at: Some(at), bytes: Bytes(1) },
            _ => TransferStep::Copied(Bytes(1)),
        };
        world.apply(DataCommand::AdvanceTransfer(transfer.id, step).into()).unwrap();
    }
}

fn with_anonymous_volume(mut spec: ServiceSpec) -> ServiceSpec {
    spec.container.options.anonymous_volumes =
        vec![AnonymousVolume { path: "/data".to_owned(), copy: true, size: None }];
    spec
}

fn on_host(mut spec: ServiceSpec) -> ServiceSpec {
    spec.container.options.network.mode = NetworkMode::Host;
    spec.container.ports =
        vec![Port { name: None, number: 7000.try_into().unwrap(), protocol: Default::default() }];
    spec
}

/// Two nodes, each with a service that binds the same port. Then two new ones join, of which the first is much larger.
fn with_same_port(spec: &ServiceSpec) -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    for name in ["one", "two"] {
        deploy(&mut world, name, vec![on_host(spec.clone())]);
    }
    world.join(3, 65536, &[]);
    world.join(4, 1024, &[]);
    world
}

#[test]
fn services_with_the_same_host_port_go_to_different_nodes() {
    for spec in [service("a", "a", 1, &[]), mounting("a", &["data"], false)] {
        let mut world = with_same_port(&spec);
        drain(&mut world, &[1, 2]);
        let mut nodes = ["one/a", "two/a"].map(|name| Vec::from_iter(world.spread(name).into_keys()));
        nodes.sort_unstable();
        assert_eq!(nodes, [[3], [4]]);
    }
}

#[test]
fn replicas_take_their_anonymous_volumes_to_different_zones() {
    for place in [vec![Place::MaxPerNode { replicas: 1 }], vec![]] {
        let mut world = World::new();
        world.join(2, 1024, &[]);
        let spec = with_anonymous_volume(ServiceSpec { place, ..service("db", "db", 2, &[]) });
        deploy(&mut world, "shop", vec![spec]);

        world.join(3, 65536, &[("zone", "a")]);
        world.join(4, 8192, &[("zone", "a")]);
        world.join(5, 1024, &[("zone", "b")]);
        drain(&mut world, &[1, 2]);
        assert_eq!((world.spread("shop/db"), world.cluster.volumes.len()), ([(3, 1), (5, 1)].into(), 2));
    }
}

#[test]
fn volume_obeys_the_constraints_of_the_services_in_its_users_network() {
    let in_europe = || vec![Place::Label { label: "eu".to_owned(), is: "yes".to_owned() }];
    for (with_volume, with_rule) in [(0, 1), (1, 0)] {
        let mut world = World::new();
        world.label(1, &[("eu", "yes")], &[]);
        let mut pair = vec![owner("vpn", 1), sidecar("app")];
        pair[with_volume].container.volumes = mounting("a", &["data"], false).container.volumes;
        pair[with_rule].place = in_europe();
        deploy(&mut world, "shop", pair);

        world.join(2, 65536, &[]);
        world.join(3, 1024, &[("eu", "yes")]);
        drain(&mut world, &[1]);
        assert_eq!(world.spread("shop/app"), [(3, 1)].into());
    }
}

#[test]
fn volume_of_an_undeployed_project_obeys_its_last_constraints() {
    let mut world = World::new();
    world.label(1, &[("eu", "yes")], &[]);
    let place = vec![Place::Label { label: "eu".to_owned(), is: "yes".to_owned() }];
    deploy(&mut world, "shop", vec![ServiceSpec { place, ..mounting("a", &["data"], false) }]);
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/a");

    world.join(2, 65536, &[]);
    world.join(3, 1024, &[("eu", "yes")]);
    drain(&mut world, &[1]);
    assert!(world.cluster.volumes.values().map(|volume| volume.node).eq([NodeId(3)]));
}

#[test]
fn volumes_of_an_undeployed_project_stay_apart_as_its_services_must() {
    let named = |name| mounting(name, &[name], false);
    let apart = vec![Place::ApartFrom { service: "a".parse().unwrap() }];
    let one_each = vec![Place::MaxPerNode { replicas: 1 }];
    for services in [
        vec![named("a"), ServiceSpec { place: apart, ..named("b") }],
        vec![on_host(named("a")), on_host(named("b"))],
        vec![with_anonymous_volume(ServiceSpec { place: one_each, ..service("a", "a", 2, &[]) })],
    ] {
        let mut world = World::new();
        world.join(2, 1024, &[]);
        deploy(&mut world, "shop", services);
        world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
        world.settle("shop/a");

        world.join(3, 65536, &[]);
        drain(&mut world, &[1, 2]);
        let moved = |world: &World| world.cluster.volumes.values().filter(|it| it.node == NodeId(3)).count();
        assert_eq!((moved(&world), world.cluster.volumes.len()), (1, 2));
    }
}

#[test]
fn sidecars_of_several_replicas_keep_their_anonymous_volumes() {
    for both_have_volumes in [false, true] {
        let mut world = World::new();
        world.join(2, 1024, &[]);
        let owner = if both_have_volumes { with_anonymous_volume(owner("vpn", 2)) } else { owner("vpn", 2) };
        deploy(&mut world, "shop", vec![owner, with_anonymous_volume(sidecar("app"))]);
        let volumes = world.cluster.volumes.len();

        world.join(3, 65536, &[]);
        world.join(4, 1024, &[]);
        drain(&mut world, &[1, 2]);
        assert_eq!(world.spread("shop/app"), [(3, 1), (4, 1)].into());
        assert_eq!((world.healthy("shop/app").len(), world.cluster.volumes.len()), (2, volumes));
    }
}

#[test]
fn only_a_changed_constraint_keeps_a_service_from_its_data() {
    let pair = |with_rule: usize, disk: &str, image: &str| {
        let mut pair = vec![owner("vpn", 1), sidecar(image)];
        pair[1].container.volumes = mounting("a", &["data"], false).container.volumes;
        pair[1].update.order = UpdateOrder::StopFirst;
        pair[with_rule].place = vec![Place::Label { label: "disk".to_owned(), is: disk.to_owned() }];
        pair
    };
    for with_rule in [0, 1] {
        let mut world = World::new();
        world.label(1, &[("disk", "a")], &[]);
        deploy(&mut world, "shop", pair(with_rule, "a", "app1"));
        world.label(1, &[("disk", "b")], &[]);
        deploy(&mut world, "shop", pair(with_rule, "a", "app2"));

        let waiting = world.begin(&project("shop", pair(with_rule, "c", "app3"), vec![]), DeployKind::Deploy);
        assert_eq!(world.settle("shop/app"), 1, "the old pair serves meanwhile");
        assert!(world.deploy(waiting).is_active());
    }
}

#[test]
fn verdict_needs_one_node_for_all_users_of_a_disposable_volume() {
    let user = |name, label: &str| ServiceSpec {
        disposable: vec!["/files".to_owned()],
        place: vec![Place::Label { label: label.to_owned(), is: "yes".to_owned() }],
        ..mounting(name, &["files"], true)
    };
    for (label_of_b, survives) in [("a", true), ("b", false)] {
        let mut world = World::new();
        world.label(1, &[("a", "yes"), ("b", "yes")], &[]);
        deploy(&mut world, "shop", vec![user("a", "a"), user("b", label_of_b)]);
        world.join(2, 1024, &[("a", "yes")]);
        world.join(3, 1024, &[("b", "yes")]);

        let voters = world.cluster.nodes.keys().copied().collect();
        assert_eq!(Layout::new(&world.cluster, &world.down).losses(&voters).is_empty(), survives);
        world.down.insert(NodeId(1));
        world.settle("shop/a");
        assert_eq!(world.healthy("shop/b").len(), usize::from(survives));
    }
}

#[test]
fn verdict_on_a_deploy_counts_its_host_ports() {
    for (names, survives) in [(&["a", "b"][..], true), (&["a", "b", "c"], false)] {
        let mut world = three_nodes();
        let services = names.iter().map(|name| on_host(service(name, name, 1, &[]))).collect();
        let target = project("shop", services, vec![]);
        let id = world.begin(&target, DeployKind::Deploy);
        let steps: Vec<_> = world.deploy(id).steps.values().cloned().collect();

        let layout = Layout::new(&world.cluster, &world.down).after_deploy(&world.down, &target, &steps);
        assert_eq!(layout.losses(&world.cluster.nodes.keys().copied().collect()).is_empty(), survives);
    }
}

#[test]
fn volumes_of_an_owner_and_its_sidecar_move_together() {
    let with_volume = |mut spec: ServiceSpec, name| {
        spec.container.volumes = mounting("a", &[name], false).container.volumes;
        spec.update.order = UpdateOrder::StopFirst;
        spec
    };
    for is_undeployed in [false, true] {
        let mut world = World::new();
        deploy(
            &mut world,
            "shop",
            vec![with_volume(owner("vpn", 1), "keys"), with_volume(sidecar("app"), "data")],
        );
        if is_undeployed {
            world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
            world.settle("shop/app");
        }

        world.join(2, 1024, &[]);
        world.join(3, 1024, &[]);
        drain(&mut world, &[1]);
        assert!(world.cluster.transfers.values().map(|it| (it.volumes.len(), it.to)).eq([(2, NodeId(2))]));
        assert_eq!(world.healthy("shop/app").len(), usize::from(!is_undeployed));
    }
}

#[test]
fn host_port_of_a_sharer_without_replicas_does_not_hold_a_volume() {
    let user = |name, replicas| ServiceSpec { replicas, ..on_host(mounting(name, &["data"], true)) };
    let mut world = World::new();
    deploy(&mut world, "shop", vec![user("blue", 1), user("green", 0)]);
    world.join(2, 1024, &[]);
    drain(&mut world, &[1]);
    assert_eq!(world.spread("shop/blue"), [(2, 1)].into());
}

#[test]
fn replicas_keep_their_volumes_after_a_new_label_and_a_new_constraint_is_reported() {
    let db = |image, generation: &str| {
        let place = vec![Place::Label { label: "generation".to_owned(), is: generation.to_owned() }];
        with_anonymous_volume(ServiceSpec { place, ..service("db", image, 2, &[]) })
    };
    let mut world = World::new();
    world.label(1, &[("generation", "old")], &[]);
    deploy(&mut world, "shop", vec![db("db1", "old")]);
    let is_reported = |world: &World, generation| {
        let target = project("shop", vec![db("db2", generation)], vec![]);
        excluded_replica_volume(&world.cluster, &target, &target.services[0]).is_some()
    };
    assert!(is_reported(&world, "new"));

    world.label(1, &[("generation", "other")], &[]);
    world.join(2, 1024, &[("generation", "old")]);
    assert!(!is_reported(&world, "old") && !is_reported(&world, "other"));
    deploy(&mut world, "shop", vec![db("db2", "old")]);
    assert_eq!((world.spread("shop/db"), world.cluster.volumes.len()), ([(1, 2)].into(), 2));
}
