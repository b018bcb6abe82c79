//! Tests services that run once on each node.

use mill_fsm::StepState;
use mill_model::spec::{Place, UpdateOrder};

use super::*;

fn three_nodes() -> World {
    let mut world = World::new();
    world.label(1, &[("logs", "yes")], &[]);
    for id in [2, 3] {
        world.join(id, 1024, &[("logs", "yes")]);
    }
    world
}

fn begin(world: &mut World, image: &str, order: UpdateOrder) -> DeployId {
    let place = vec![Place::Label { label: "logs".into(), is: "yes".into() }];
    let mut service = ServiceSpec { per_node: true, place, ..service("agent", image, 1, &[]) };
    service.update.order = order;
    world.begin(&project("shop", vec![service], vec![]), DeployKind::Deploy)
}

fn nodes(world: &mut World) -> Vec<(u64, u32)> {
    world.settle("shop/agent");
    world.spread("shop/agent").into_iter().collect()
}

#[test]
fn replicas_follow_the_nodes_as_they_come_and_go() {
    let mut world = three_nodes();
    begin(&mut world, "a1", UpdateOrder::StartFirst);
    assert_eq!(nodes(&mut world), [(1, 1), (2, 1), (3, 1)]);
    world.join(4, 1024, &[("logs", "yes")]);
    world.label(1, &[], &["logs"]);
    assert_eq!(nodes(&mut world), [(2, 1), (3, 1), (4, 1)]);
    let before = world.healthy("shop/agent");
    world.down.insert(NodeId(3));
    world.settle("shop/agent");
    assert_eq!(world.healthy("shop/agent").len(), 2, "no node gets a second one");
    world.down.clear();
    world.settle("shop/agent");
    assert_eq!(world.healthy("shop/agent"), before);
}

#[test]
fn update_goes_node_by_node_and_a_bad_one_stops_at_the_first() {
    for (order, fewest, most) in [(UpdateOrder::StartFirst, 3, 2), (UpdateOrder::StopFirst, 2, 1)] {
        let mut world = three_nodes();
        begin(&mut world, "a1", order);
        world.settle("shop/agent");
        world.fails.push(("bad", Failure::Exited { code: 1 }));
        for (image, outcome) in [("a2", Outcome::Succeeded), ("bad", Outcome::Failed)] {
            let id = begin(&mut world, image, order);
            while world.decide() | world.work() {
                let live =
                    |node| world.cluster.allocs_on(NodeId(node)).filter(|alloc| alloc.is_live()).count();
                let is_rolling = world.state(id, "agent") == StepState::Rolling;
                assert!(!is_rolling || (1..=3).all(|node| live(node) <= most), "{order:?}");
                assert!(world.healthy("shop/agent").len() >= fewest, "{order:?} {image}");
            }
            world.settle("shop/agent");
            assert_eq!(world.outcome(id), outcome);
            assert_eq!(world.images("shop/agent"), ["a2"; 3]);
        }
    }
}

#[test]
fn old_replicas_stay_if_the_new_version_suits_no_node_or_fails_on_its_own() {
    for (image, logs) in [("a2", "nowhere"), ("broken", "new")] {
        let mut world = three_nodes();
        world.fails.push(("broken", Failure::Exited { code: 1 }));
        world.join(4, 1024, &[("logs", "new")]);
        begin(&mut world, "a1", UpdateOrder::StartFirst);
        world.settle("shop/agent");

        let place = vec![Place::Label { label: "logs".into(), is: logs.into() }];
        let moved = ServiceSpec { per_node: true, place, ..service("agent", image, 1, &[]) };
        let id = world.begin(&project("shop", vec![moved], vec![]), DeployKind::Deploy);
        assert_eq!(world.settle("shop/agent"), 3, "{image}");
        world.pass(defaults::UPDATE_DEADLINE);
        assert_eq!((world.settle("shop/agent"), world.outcome(id)), (3, Outcome::Failed), "{image}");
    }
}

#[test]
fn successor_without_a_node_fails_and_a_rollback_to_other_nodes_keeps_a_replica() {
    let on = |name, logs: &str| {
        let place = vec![Place::Label { label: "logs".into(), is: logs.into() }];
        ServiceSpec { per_node: true, place, ..service(name, "a1", 1, &[]) }
    };
    let broken = service("web", "broken", 1, &["agent"]);
    for next in [vec![on("renamed", "nowhere")], vec![on("agent", "new"), broken]] {
        let mut world = World::new();
        world.fails.push(("broken", Failure::Exited { code: 1 }));
        world.join(2, 1024, &[("logs", "old")]);
        world.join(3, 1024, &[("logs", "new")]);
        world.begin(&project("shop", vec![on("agent", "old")], vec![]), DeployKind::Deploy);
        world.settle("shop/agent");

        let id = world.begin(&project("shop", next, vec![]), DeployKind::Deploy);
        assert_eq!(world.settle("shop/agent"), 1);
        world.pass(defaults::UPDATE_DEADLINE);
        assert_eq!((world.settle("shop/agent"), world.outcome(id)), (1, Outcome::Failed));
    }
}
