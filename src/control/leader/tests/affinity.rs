//! Tests `beside`, `apart-from` and `max-per-node` in deploys, failures and drains.

use std::collections::BTreeSet;

use mill_model::ServiceSpec;
use mill_model::spec::{Place, UpdateOrder};

use super::super::availability::{Layout, Obstacle};
use super::volumes::{mounting, three_nodes};
use super::*;

fn with(rule: Place, name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec { place: vec![rule], ..service(name, name, replicas, &[]) }
}

fn beside(name: &str) -> Place {
    Place::Beside { service: name.parse().unwrap() }
}

fn apart(name: &str) -> Place {
    Place::ApartFrom { service: name.parse().unwrap() }
}

/// Returns the least number of healthy replicas of `web` on the way.
fn deploy(world: &mut World, services: Vec<ServiceSpec>) -> usize {
    world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/web")
}

fn nodes(world: &World, name: &str) -> BTreeSet<u64> {
    world.spread(&format!("shop/{name}")).into_keys().collect()
}

fn why(world: &World, name: &str) -> String {
    let workload = Workload { project: "shop".parse().unwrap(), name: name.parse().unwrap() };
    let refusal = explain(&world.cluster, &world.down, &workload).unwrap();
    refusal.misfits.values().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn stopped_by(world: &World, node: u64) -> Vec<String> {
    let voters = world.cluster.nodes.keys().copied().collect();
    let losses = Layout::new(&world.cluster, &world.down).losses(&voters).into_iter();
    let stopped =
        losses.filter(|it| it.node == Some(NodeId(node)) && matches!(it.obstacle, Obstacle::NoNode(_)));
    stopped.map(|loss| loss.workload.name.to_string()).collect()
}

#[test]
fn rule_of_one_rival_binds_both_and_the_verdict() {
    let mut world = three_nodes();
    deploy(&mut world, vec![with(apart("web"), "a", 1), service("web", "web", 4, &[])]);
    let own = *nodes(&world, "a").first().unwrap();
    assert_eq!(nodes(&world, "web"), &BTreeSet::from([1, 2, 3]) - &[own].into());
    assert_eq!(stopped_by(&world, own), ["a"]);

    world.down.insert(NodeId(own));
    world.settle("shop/web");
    assert!(world.healthy("shop/a").is_empty());
    assert!(why(&world, "a").contains("runs web, which `apart-from` forbids"), "{}", why(&world, "a"));
}

#[test]
fn data_keeps_its_node_free_while_its_service_is_stopped() {
    let mut world = three_nodes();
    let db = mounting("db", &["data"], false);
    deploy(&mut world, vec![db.clone()]);
    let home = nodes(&world, "db");
    deploy(&mut world, vec![ServiceSpec { replicas: 0, ..db }, with(apart("db"), "web", 3)]);
    assert_eq!(world.healthy("shop/web").len(), 3);
    assert!(nodes(&world, "web").is_disjoint(&home));
}

#[test]
fn follower_moves_with_its_companion_and_keeps_serving() {
    let mut world = three_nodes();
    deploy(&mut world, vec![with(beside("z"), "web", 2), service("z", "z1", 1, &[])]);
    let first = *nodes(&world, "z").first().unwrap();
    assert_eq!(nodes(&world, "web"), [first].into());
    assert_eq!(stopped_by(&world, first), [""; 0]);
    let impacts = crate::leader::reboots::forecast(&world.cluster, &world.down, NodeId(first));
    assert!(impacts.iter().all(|it| it.effect == mill_model::reboot::RebootEffect::Moves), "{impacts:?}");

    assert_eq!(deploy(&mut world, vec![with(beside("z"), "web", 2), service("z", "z2", 1, &[])]), 2);
    assert_eq!(nodes(&world, "z"), [first].into(), "an update stays with the followers");

    world.apply(Command::DrainNode { node: NodeId(first), drains: true }).unwrap();
    assert_eq!(world.settle("shop/web"), 2);
    let second = *nodes(&world, "z").first().unwrap();
    assert!(second != first && nodes(&world, "web") == [second].into());

    let pinned = with(Place::NotNode { name: format!("node-{second}").parse().unwrap() }, "z", 1);
    assert_eq!(deploy(&mut world, vec![with(beside("z"), "web", 2), pinned]), 2);
    assert_eq!(nodes(&world, "web"), [6 - first - second].into());
}

#[test]
fn failover_prefers_a_node_without_a_rival_of_a_follower() {
    for node in ["node-1", "node-2", "node-3"] {
        let db = with(Place::Node { name: node.parse().unwrap() }, "db", 1);
        let web = ServiceSpec { place: vec![beside("z"), apart("db")], ..service("web", "web", 1, &[]) };
        let mut world = three_nodes();
        deploy(&mut world, vec![db, web, service("z", "z", 1, &["db"])]);
        world.down.insert(NodeId(*nodes(&world, "z").first().unwrap()));
        world.settle("shop/web");
        assert_eq!(world.healthy("shop/web").len(), 1, "{node}");
    }
}

#[test]
fn rollback_returns_to_the_drained_node_that_alone_may_run_the_old_version() {
    let pinned = |image, node: &str| {
        let mut spec = ServiceSpec {
            place: vec![Place::Node { name: node.parse().unwrap() }],
            ..service("web", image, 1, &[])
        };
        spec.update.order = UpdateOrder::StopFirst;
        spec
    };
    let mut world = three_nodes();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    deploy(&mut world, vec![pinned("v1", "node-1")]);
    world.apply(Command::DrainNode { node: NodeId(1), drains: true }).unwrap();

    let id = world.begin(&project("shop", vec![pinned("broken", "node-2")], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    assert_eq!((world.outcome(id), world.images("shop/web")), (Outcome::Failed, vec!["v1".to_owned()]));
}

#[test]
fn drain_and_deploy_do_not_part_a_follower_that_cannot_move() {
    let pin = |node: u64| Place::Node { name: format!("node-{node}").parse().unwrap() };
    let web = ServiceSpec { place: vec![beside("z"), pin(1)], ..service("web", "web", 1, &[]) };
    let mut world = three_nodes();
    deploy(&mut world, vec![web.clone(), service("z", "z1", 1, &[])]);

    for drains in [true, false] {
        world.apply(Command::DrainNode { node: NodeId(1), drains }).unwrap();
        world.settle("shop/web");
        assert_eq!(nodes(&world, "z"), [1].into());
    }

    deploy(&mut world, vec![web, with(pin(2), "z", 1)]);
    assert_eq!(nodes(&world, "z"), [1].into());
    assert!(why(&world, "z").contains("may not run web"), "{}", why(&world, "z"));
}

#[test]
fn service_with_one_replica_per_node_takes_a_fix_while_a_node_is_away() {
    for (order, fewest) in [(UpdateOrder::StartFirst, 2), (UpdateOrder::StopFirst, 1)] {
        let limited = |image| {
            let mut spec = ServiceSpec {
                place: vec![Place::MaxPerNode { replicas: 1 }],
                ..service("web", image, 3, &[])
            };
            spec.update.order = order;
            spec
        };
        let mut world = three_nodes();
        world.fails.push(("broken", Failure::Exited { code: 1 }));
        deploy(&mut world, vec![limited("v1")]);
        world.down.insert(NodeId(3));
        world.settle("shop/web");
        world.pass(Timings::default().lost_replica_grace);
        world.settle("shop/web");

        for (image, outcome) in [("v2", Outcome::Succeeded), ("broken", Outcome::Failed)] {
            let id = world.begin(&project("shop", vec![limited(image)], vec![]), DeployKind::Deploy);
            assert_eq!(world.settle("shop/web"), fewest);
            assert_eq!((world.outcome(id), world.images("shop/web")), (outcome, vec!["v2".to_owned(); 2]));
        }

        world.join(4, 1024, &[]);
        world.settle("shop/web");
        assert_eq!(world.images("shop/web"), ["v2"; 3]);
    }
}

#[test]
fn limit_per_node_holds_in_updates_and_leaves_a_replica_waiting() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut world = three_nodes();
        let limited = |image, replicas| {
            let mut spec = service("web", image, replicas, &[]);
            spec.update.order = order;
            ServiceSpec { place: vec![Place::MaxPerNode { replicas: 1 }], ..spec }
        };
        for image in ["w1", "w2"] {
            deploy(&mut world, vec![limited(image, 3)]);
            assert_eq!(world.images("shop/web"), [image; 3], "{order:?}");
            assert_eq!(nodes(&world, "web").len(), 3, "{order:?}");
        }
        deploy(&mut world, vec![limited("w2", 4)]);
        assert!(why(&world, "web").contains("limit of replicas per node, which is 1"));
    }
}

#[test]
fn rebalancing_obeys_the_rules() {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    let services = vec![with(apart("web"), "a", 1), with(beside("a"), "b", 2), service("web", "web", 4, &[])];
    deploy(&mut world, services);
    world.join(3, 1024, &[]);
    world.apply(Command::BeginRebalance { after_return: false }).unwrap();
    world.settle("shop/web");
    assert_eq!(nodes(&world, "web").len(), 2);
    assert!(nodes(&world, "web").is_disjoint(&nodes(&world, "a")));
    assert_eq!(nodes(&world, "b"), nodes(&world, "a"));
}

#[test]
fn replicas_leave_a_node_for_their_rival_also_while_it_is_stopped() {
    let mut world = three_nodes();
    let services = |replicas| vec![service("api", "api", 4, &[]), with(apart("api"), "web", replicas)];
    for replicas in [1, 0, 1] {
        deploy(&mut world, services(replicas));
        world.apply(Command::BeginRebalance { after_return: false }).unwrap();
        world.settle("shop/web");
        assert_eq!((nodes(&world, "api").len(), world.healthy("shop/web").len()), (2, replicas as usize));
    }
}

#[test]
fn rule_that_a_deploy_drops_is_no_obstacle() {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    let on = |node: &str, rules: &[Place], spec| ServiceSpec {
        place: [&[Place::Node { name: node.parse().unwrap() }], rules].concat(),
        ..spec
    };
    let (first, web) = (service("a", "a", 1, &["web"]), service("web", "web", 1, &[]));
    deploy(&mut world, vec![on("node-1", &[apart("web")], first.clone()), on("node-2", &[], web.clone())]);
    deploy(&mut world, vec![on("node-1", &[], first), on("node-1", &[], web)]);
    assert_eq!(nodes(&world, "web"), [1].into());
}

#[test]
fn follower_that_cannot_follow_is_forecast_and_reported() {
    let mut world = three_nodes();
    let mut follower = with(beside("z"), "web", 1);
    follower.place.push(Place::NotNode { name: "node-2".parse().unwrap() });
    let services =
        |node: &str| vec![follower.clone(), with(Place::Node { name: node.parse().unwrap() }, "z", 1)];
    deploy(&mut world, services("node-1"));

    let target = project("shop", services("node-2"), vec![]);
    let steps = world.cluster.preview(&target, DeployKind::Deploy, &[].into());
    let forecasts = forecast(&world.cluster, &world.down, &target, &steps);
    assert!(forecasts[&follower.name].unplaceable.is_some(), "{forecasts:?}");

    // A running service would stay with its follower.
    let mut stopped = services("node-1");
    stopped[1].replicas = 0;
    deploy(&mut world, stopped);
    assert_eq!(deploy(&mut world, services("node-2")), 1);
    assert_eq!(left_behind(&world.cluster, &world.down).len(), 1);
}

#[test]
fn successor_of_a_stranded_replica_may_take_the_last_node() {
    let mut world = three_nodes();
    deploy(&mut world, vec![with(Place::MaxPerNode { replicas: 1 }, "web", 2)]);
    let stranded = NodeId(*nodes(&world, "web").first().unwrap());
    world.unreached.insert(stranded);
    world.without_runtime.insert(stranded);
    world.settle("shop/web");
    assert_eq!(nodes(&world, "web"), &BTreeSet::from([1, 2, 3]) - &[stranded.0].into());
}

#[test]
fn drain_moves_a_volume_to_a_node_that_its_rival_leaves_free() {
    let mut world = three_nodes();
    deploy(&mut world, vec![mounting("db", &["data"], false), with(apart("db"), "web", 2)]);
    (4..=5).for_each(|id| world.join(id, 1024, &[]));
    world.apply(Command::DrainNodes([1, 2, 3].map(NodeId).into())).unwrap();
    world.settle("shop/web");
    let targets: Vec<u64> = world.cluster.transfers.values().map(|transfer| transfer.to.0).collect();
    assert!(matches!(targets[..], [to] if nodes(&world, "web") == [9 - to].into()), "{targets:?}");
}
