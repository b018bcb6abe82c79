//! Tests that replicas move to nodes that have joined or returned, and that services don't suffer from it.

use std::time::Duration;

use mill_fsm::{DeployKind, RebalanceEnd};
use mill_model::availability::Availability;
use mill_model::spec::UpdateOrder;
use mill_model::{Failure, SettingsChange};

use super::*;

const PAUSE: Duration = Duration::from_secs(30);

/// A cluster of one full node and an empty one.
fn unbalanced() -> World {
    let mut world = World::new();
    let stateful = {
        let mut spec = service("db", "db1", 1, &[]);
        spec.update.order = UpdateOrder::StopFirst;
        spec
    };
    let services = vec![service("web", "web1", 2, &[]), service("api", "api1", 2, &[]), stateful];
    world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    world.join(2, 1024, &[]);
    world
}

fn end(world: &World) -> (Option<RebalanceEnd>, u32) {
    let rebalance = world.cluster.rebalance.as_ref().unwrap();
    (rebalance.end.clone(), rebalance.moved)
}

#[test]
fn replicas_move_to_a_node_that_joined_and_their_service_keeps_its_count() {
    let mut world = unbalanced();
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), BTreeMap::from([(1, 2)]), "the node may go again");
    world.pass(PAUSE);
    assert_eq!((world.settle("shop/web"), world.healthy("shop/api").len()), (2, 2));
    let both = BTreeMap::from([(1, 1), (2, 1)]);
    assert_eq!((world.spread("shop/web"), world.spread("shop/api")), (both.clone(), both));
    assert_eq!(world.spread("shop/db"), BTreeMap::from([(1, 1)]));
    assert_eq!(end(&world), (Some(RebalanceEnd::Balanced), 2));
}

#[test]
fn one_replica_moves_at_a_time() {
    let mut world = unbalanced();
    world.apply(Command::BeginRebalance { after_return: false }).unwrap();
    let mut busy = true;
    while busy {
        busy = world.decide() | world.work();
        let live = world.cluster.allocs.values().filter(|alloc| alloc.is_live()).count();
        assert!(live <= 6, "{live} of 5 replicas");
    }
    assert_eq!(end(&world), (Some(RebalanceEnd::Balanced), 2));
}

#[test]
fn replica_stays_if_its_successor_fails() {
    let mut world = unbalanced();
    let before = (world.healthy("shop/web"), world.healthy("shop/api"));
    world.fails = vec![("web1", Failure::Exited { code: 1 }), ("api1", Failure::Exited { code: 1 })];
    world.apply(Command::BeginRebalance { after_return: false }).unwrap();
    world.settle("shop/web");
    assert!(matches!(end(&world), (Some(RebalanceEnd::Failed(_)), 0)), "{:?}", end(&world));
    assert_eq!((world.healthy("shop/web"), world.healthy("shop/api")), before);
    assert_eq!(world.cluster.allocs.values().filter(|alloc| alloc.is_live()).count(), 5);
}

#[test]
fn nothing_moves_by_itself_if_the_settings_say_so() {
    let mut world = World::new();
    world
        .apply(Command::ChangeSettings(SettingsChange {
            rebalance: Some(false),
            ..SettingsChange::default()
        }))
        .unwrap();
    world.begin(&project("shop", vec![service("web", "web1", 2, &[])], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    world.join(2, 1024, &[]);
    world.pass(PAUSE);
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), BTreeMap::from([(1, 2)]));
}

#[test]
fn deploy_during_a_move_ends_with_the_new_version_alone() {
    let mut world = unbalanced();
    world.apply(Command::BeginRebalance { after_return: false }).unwrap();
    world.decide();
    world.decide();
    let services = vec![service("web", "web2", 2, &[]), service("api", "api2", 2, &[])];
    let id = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    assert_eq!(world.outcome(id), Outcome::Succeeded);
    assert_eq!(
        (world.images("shop/web"), world.images("shop/api")),
        (vec!["web2".into(); 2], vec!["api2".into(); 2])
    );
    assert_eq!(end(&world).0, Some(RebalanceEnd::Balanced));
}

#[test]
fn node_that_was_down_gets_replicas_back() {
    let mut world = unbalanced();
    world.pass(PAUSE);
    world.settle("shop/web");
    world.down.insert(NodeId(2));
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), BTreeMap::from([(1, 2)]));
    world.down.clear();
    world.settle("shop/web");
    world.pass(PAUSE);
    world.settle("shop/web");
    assert_eq!(world.spread("shop/web"), BTreeMap::from([(1, 1), (2, 1)]));
}

#[test]
fn rebalance_leaves_the_room_that_a_required_failover_needs() {
    for (availability, moved) in [(None, 1), (Some(Availability::High), 0)] {
        let sized = |name, replicas, mib: u64| {
            let mut spec = service(name, name, replicas, &[]);
            spec.container.resources.memory = Bytes(mib << 20);
            spec
        };
        let mut world = World::new();
        let web = ServiceSpec { availability, ..sized("web", 1, 900) };
        world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        world.join(2, 1024, &[]);
        world.begin(&project("blog", vec![sized("app", 2, 400)], vec![]), DeployKind::Deploy);
        world.settle("blog/app");

        world.join(3, 1024, &[]);
        world.pass(PAUSE);
        world.settle("blog/app");
        assert_eq!(end(&world), (Some(RebalanceEnd::Balanced), moved), "{availability:?}");
    }
}
