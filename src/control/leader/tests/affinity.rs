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
