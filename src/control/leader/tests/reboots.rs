//! Tests the drain before a reboot, and its forecast.

use mill_model::ServiceSpec;
use mill_model::reboot::RebootEffect;
use mill_model::spec::{Place, UpdateOrder};

use super::super::reboots;
use super::volumes::{deploy, mounting};
use super::*;

const NODE: NodeId = NodeId(1);

/// A service of each kind runs on the first node. The second one joins later, and is empty.
fn world() -> World {
    let mut world = World::new();
    let place = vec![Place::Node { name: "node-1".parse().unwrap() }];
    let mut single = service("single", "single", 1, &[]);
    single.update.order = UpdateOrder::StopFirst;
    let services = vec![
        mounting("a", &["x"], false),
        ServiceSpec { place, ..service("pinned", "pinned", 1, &[]) },
        single,
        service("web", "web", 2, &[]),
    ];
    deploy(&mut world, services);
    world.join(2, 1024, &[]);
    world
}

fn forecast_of(world: &World) -> Vec<(String, RebootEffect, u32)> {
    let impacts = reboots::forecast(&world.cluster, &world.down, NODE).into_iter();
    impacts.map(|impact| (impact.workload.name.to_string(), impact.effect, impact.leaving)).collect()
}

#[test]
fn forecast_names_the_services_that_stay_before_and_during_the_drain() {
    let mut world = world();
    let staying =
        [("a".to_owned(), RebootEffect::KeepsVolume, 0), ("pinned".to_owned(), RebootEffect::NoOtherNode, 0)];
    let moving =
        [("single".to_owned(), RebootEffect::Restarts, 1), ("web".to_owned(), RebootEffect::Moves, 2)];
    assert_eq!(forecast_of(&world), [staying.clone(), moving].concat());

    world.apply(Command::DrainStateless(NODE)).unwrap();
    while world.decide() | world.work() {
        let mut now = forecast_of(&world);
        now.retain(|(.., leaving)| *leaving == 0);
        assert_eq!(now, staying);
    }
    assert_eq!(forecast_of(&world), staying);
    assert_eq!((world.spread("shop/a"), world.spread("shop/web")), ([(1, 1)].into(), [(2, 2)].into()));
    assert_eq!(world.cluster.transfers.len(), 0);
}

#[test]
fn nothing_can_move_while_the_other_node_is_down() {
    let mut world = world();
    world.down.insert(NodeId(2));
    assert!(forecast_of(&world).iter().all(|(.., leaving)| *leaving == 0), "{:?}", forecast_of(&world));
}

#[test]
fn full_drain_starts_the_volume_move_and_a_stateless_one_cancels_it() {
    let mut world = world();
    for (command, moves) in [
        (Command::DrainStateless(NODE), 0),
        (Command::DrainNode { node: NODE, drains: true }, 1),
        (Command::DrainStateless(NODE), 0),
    ] {
        world.apply(command).unwrap();
        while world.decide() | world.work() {}
        assert_eq!(world.cluster.active_transfers().count(), moves);
    }
}
