//! Tests deploys whose old replicas use a long grace period.

use std::time::Duration;

use mill_model::ServiceSpec;
use mill_model::spec::UpdateOrder;

use super::sidecars::{owner, sidecar};
use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn worker(image: &str) -> ServiceSpec {
    let mut spec = service("worker", image, 1, &[]);
    spec.container.stop.grace = 30 * MINUTE;
    spec
}

fn begin(world: &mut World, services: Vec<ServiceSpec>) -> DeployId {
    let id = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/worker");
    id
}

/// Deploys `before`, whose image `v1` is slow to exit, and begins the deploy of `after`.
fn update(before: Vec<ServiceSpec>, after: Vec<ServiceSpec>) -> (World, DeployId) {
    let mut world = World::new();
    world.finishing.push("v1");
    begin(&mut world, before);
    let id = begin(&mut world, after);
    (world, id)
}

fn outcome_after(world: &mut World, time: Duration, id: DeployId) -> Option<Outcome> {
    world.pass(time);
    world.settle("shop/worker");
    world.deploy(id).outcome
}

#[test]
fn start_first_update_leaves_an_old_replica_to_finish() {
    let plain: fn(&str) -> Vec<ServiceSpec> = |image| vec![worker(image)];
    let global = |image: &str| vec![ServiceSpec { per_node: true, ..worker(image) }];
    let with_owner = |image: &str| {
        let mut spec = sidecar("worker");
        spec.container.image = worker(image).container.image;
        vec![owner("vpn", 1), spec]
    };
    for services in [plain, global, with_owner] {
        let (mut world, id) = update(services("v1"), services("v2"));
        assert_eq!(outcome_after(&mut world, defaults::STOP_GRACE, id), None);
        assert_eq!(outcome_after(&mut world, defaults::STOP_GRACE, id), Some(Outcome::Succeeded));

        let hotfix = begin(&mut world, services("v3"));
        assert_eq!(world.outcome(hotfix), Outcome::Succeeded);
        assert!(world.cluster.allocs.values().any(|alloc| alloc.status.phase == Phase::Stopping));
    }
}

#[test]
fn stop_first_update_and_removal_wait_for_the_exit_beyond_their_deadline() {
    let stopping_first = |image| {
        let mut spec = worker(image);
        spec.update.order = UpdateOrder::StopFirst;
        vec![spec]
    };
    for after in [stopping_first("v2"), vec![]] {
        let (mut world, id) = update(stopping_first("v1"), after);
        assert_eq!(outcome_after(&mut world, 13 * MINUTE, id), None);
        world.finishing.clear();
        assert_eq!(outcome_after(&mut world, MINUTE, id), Some(Outcome::Succeeded));
    }
}

#[test]
fn removed_service_outlives_an_old_replica_that_needs_it() {
    let old = ServiceSpec { depends_on: vec!["queue".parse().unwrap()], ..worker("v1") };
    let (mut world, id) = update(vec![old, service("queue", "queue", 1, &[])], vec![worker("v2")]);
    for time in [MINUTE, 13 * MINUTE] {
        assert_eq!(outcome_after(&mut world, time, id), None);
    }
    assert_eq!(world.healthy("shop/queue").len(), 1);

    world.finishing.clear();
    assert_eq!(outcome_after(&mut world, MINUTE, id), Some(Outcome::Succeeded));
}
