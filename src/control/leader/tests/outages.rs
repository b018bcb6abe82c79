//! Tests silent daemons, and outages of many nodes at once.

use std::time::Duration;

use mill_model::outage::Reachability;
use mill_model::spec::UpdateOrder;

use super::losses::{begin, deploy, three};
use super::*;

const SILENT: NodeId = NodeId(3);

fn silence_daemon(world: &mut World) {
    world.down.insert(SILENT);
    world.probed.insert(SILENT, Reachability::Up.into());
}

#[test]
fn replica_of_a_silent_daemon_is_replaced_only_when_it_exits() {
    let mut world = three(UpdateOrder::StartFirst);
    let before = world.healthy("shop/web");
    silence_daemon(&mut world);
    world.pass(Duration::from_secs(60));
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web"), before);
    world.probed.get_mut(&SILENT).unwrap().exited.extend(probed_allocs(&world.cluster, SILENT));
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web").len(), 3);
    assert_eq!(world.spread("shop/web").get(&3), None);
}

#[test]
fn deploy_succeeds_whenever_a_daemon_falls_silent() {
    for rounds in 0..12 {
        let mut world = three(UpdateOrder::StartFirst);
        let id = begin(&mut world, "web2", UpdateOrder::StartFirst);
        for _ in 0..rounds {
            world.decide();
            world.work();
        }
        silence_daemon(&mut world);
        assert!(world.settle("shop/web") >= 3, "{rounds}");
        world.pass(Timings::default().unsupervised_start_deadline);
        world.settle("shop/web");
        assert_eq!(world.outcome(id), Outcome::Succeeded, "{rounds}");
    }
}

#[test]
fn task_of_a_silent_daemon_fails_after_its_timeout() {
    let mut world = World::new();
    let migrate = task("migrate", "m1");
    let timeout = migrate.timeout;
    let id = world.begin(
        &project("shop", vec![service("web", "web1", 1, &["migrate"])], vec![migrate]),
        DeployKind::Deploy,
    );
    while world.cluster.allocs.values().all(|alloc| alloc.status.phase != Phase::Starting) {
        world.decide();
        world.work();
        assert!(world.deploy(id).is_active());
    }
    let alloc = world.cluster.allocs.values().next().unwrap().clone();
    let running = AllocStatus { phase: Phase::Running, revision: 9, ..alloc.status.clone() };
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![running] }).unwrap();
    world.down.insert(alloc.node);
    world.probed.insert(alloc.node, Reachability::Up.into());
    world.pass(timeout);
    world.settle("shop/migrate");
    assert!(world.deploy(id).is_active());
    world.pass(Timings::default().task_lost_after);
    world.settle("shop/migrate");
    assert!(!world.deploy(id).is_active());
}

#[test]
fn stop_first_update_waits_for_a_silent_daemon_with_all_replicas_serving() {
    let mut world = three(UpdateOrder::StopFirst);
    silence_daemon(&mut world);
    begin(&mut world, "web2", UpdateOrder::StopFirst);
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web").len(), 3);
    world.down.clear();
    assert_eq!(deploy(&mut world, "web2", UpdateOrder::StopFirst), Outcome::Succeeded);
}

#[test]
fn many_unreachable_nodes_are_replaced_two_at_a_time() {
    let mut world = World::new();
    (2..=9).for_each(|node| world.join(node, 4096, &[]));
    world.begin(&project("shop", vec![service("web", "web1", 9, &[])], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    world.down.extend((5..=9).map(NodeId));
    for remaining in [3, 1, 0] {
        world.settle("shop/web");
        assert_eq!(world.spread("shop/web").range(5..).count(), remaining);
        world.pass(Timings::default().replacement_interval);
    }
}
