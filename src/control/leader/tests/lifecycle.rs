//! Tests deploys of services with Docker's lifecycle.

use mill_model::outage::{Outage, Reachability};
use mill_model::spec::{Lifecycle, Route};
use mill_model::{Ended, Incarnation};

use super::*;
use crate::rotation::Rotation;

const CRASH: Failure = Failure::Exited { code: 1 };

/// A service that waits until `healthy` are healthy and `started` have started.
fn docker(name: &str, image: &str, healthy: &[&str], started: &[&str]) -> ServiceSpec {
    let mut spec = service(name, image, 1, &[healthy, started].concat());
    spec.awaits_start = started.iter().map(|name| name.parse().unwrap()).collect();
    spec.container.options.lifecycle = Lifecycle::Docker;
    spec
}

fn begin(world: &mut World, services: Vec<ServiceSpec>) -> DeployId {
    let id = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    while world.decide() {}
    id
}

/// Reports a phase of a service's newest replica, and lets the leader react. `Waiting` follows a crash.
fn report(world: &mut World, service: &str, phase: Phase) {
    world.pass(Duration::from_secs(1));
    let own = world.cluster.allocs.values().filter(|it| it.workload.name.as_str() == service);
    let alloc = Arc::clone(own.max_by_key(|it| (it.deploy, it.placed_at)).unwrap());
    let mut status =
        AllocStatus { phase, revision: alloc.status.revision + 1, since: world.now, ..alloc.status.clone() };
    status.incarnation = status.incarnation.max(Incarnation(1));
    if phase == Phase::Waiting {
        status.failures += 1;
        let (incarnation, at) = (status.incarnation, world.now);
        status.last_end =
            Some(Ended { incarnation, failure: Some(CRASH), at, code: Some(1), overdue: false });
    }
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![status] }).unwrap();
    while world.decide() {}
}

#[test]
fn first_deploy_ends_when_its_services_have_started_and_leaves_them_running() {
    for phase in [Phase::Running, Phase::Waiting] {
        let mut world = World::new();
        let id = begin(&mut world, vec![docker("web", "v1", &[], &[])]);
        report(&mut world, "web", phase);
        assert_eq!(world.outcome(id), Outcome::Succeeded);
        assert!(world.cluster.allocs.values().all(|alloc| alloc.is_wanted()));
    }
}

#[test]
fn set_up_service_starts_before_its_database_is_healthy_and_the_application_after() {
    for (last, expected) in [(Phase::Healthy, StepState::Rolling), (Phase::Unhealthy, StepState::Skipped)] {
        let mut world = World::new();
        let services = vec![
            docker("db", "db", &[], &[]),
            docker("setup", "db", &[], &["db"]),
            docker("web", "v1", &["db"], &[]),
        ];
        let id = begin(&mut world, services);
        assert_eq!(world.state(id, "setup"), StepState::Waiting);
        report(&mut world, "db", Phase::Running);
        assert_eq!(
            (world.state(id, "setup"), world.state(id, "web")),
            (StepState::Rolling, StepState::Waiting)
        );
        report(&mut world, "db", last);
        assert_eq!((world.state(id, "db"), world.state(id, "web")), (StepState::Done, expected));
    }
}

#[test]
fn healthy_version_is_protected_from_a_failing_update_also_under_another_name() {
    for name in ["web", "site"] {
        let mut world = World::new();
        world.fails.push(("v2", CRASH));
        begin(&mut world, vec![docker("web", "v1", &[], &[])]);
        world.settle("shop/web");
        let id = begin(&mut world, vec![docker(name, "v2", &[], &[])]);
        assert_eq!((world.settle("shop/web"), world.outcome(id)), (1, Outcome::Failed), "{name}");
    }
}

#[test]
fn version_that_becomes_healthy_during_its_update_is_protected() {
    let mut world = World::new();
    begin(&mut world, vec![docker("web", "v1", &[], &[])]);
    report(&mut world, "web", Phase::Running);
    let id = world.begin(&project("shop", vec![docker("web", "v2", &[], &[])], vec![]), DeployKind::Deploy);
    report(&mut world, "web", Phase::Healthy);
    report(&mut world, "web", Phase::Running);
    assert_eq!((world.state(id, "web"), world.healthy("shop/web").len()), (StepState::Rolling, 1));
}

#[test]
fn replica_that_moves_after_its_step_has_to_become_healthy() {
    let mut world = World::new();
    let id = begin(&mut world, vec![docker("web", "v1", &[], &[]), docker("slow", "db", &[], &[])]);
    report(&mut world, "web", Phase::Running);
    report(&mut world, "web", Phase::Healthy);
    assert_eq!((world.state(id, "web"), world.state(id, "slow")), (StepState::Done, StepState::Rolling));
    world.join(2, 4096, &[]);
    world.pass(Duration::from_secs(1));
    world.apply(Command::DrainNode { node: NodeId(1), drains: true }).unwrap();
    while world.decide() {}
    report(&mut world, "web", Phase::Running);
    let replicas = world.cluster.allocs.values().filter(|it| it.workload.name.as_str() == "web");
    assert_eq!(replicas.filter(|alloc| alloc.is_wanted()).count(), 2);
}

#[test]
fn update_may_crash_until_its_new_database_is_healthy() {
    for (last, expected) in [(Phase::Healthy, Outcome::Succeeded), (Phase::Waiting, Outcome::Failed)] {
        let mut world = World::new();
        begin(&mut world, vec![docker("web", "v1", &[], &[])]);
        world.settle("shop/web");
        let id = begin(&mut world, vec![docker("db", "db", &[], &[]), docker("web", "v2", &[], &["db"])]);
        report(&mut world, "db", Phase::Running);
        (0..4).for_each(|_| report(&mut world, "web", Phase::Waiting));
        report(&mut world, "db", Phase::Healthy);
        assert_eq!(world.state(id, "web"), StepState::Rolling);
        report(&mut world, "web", last);
        world.settle("shop/web");
        assert_eq!(world.outcome(id), expected);
    }
}

#[test]
fn unhealthy_replica_gets_traffic_only_without_a_healthy_one() {
    let served = |world: &World| -> Vec<Phase> {
        let web = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        let rotation = Rotation::default();
        rotation.replicas_for_clients(&world.cluster, &web).iter().map(|alloc| alloc.status.phase).collect()
    };
    let mut world = World::new();
    begin(&mut world, vec![docker("web", "v1", &[], &[])]);
    report(&mut world, "web", Phase::Unhealthy);
    assert_eq!(served(&world), [Phase::Unhealthy]);
    report(&mut world, "web", Phase::Healthy);
    begin(&mut world, vec![docker("web", "v2", &[], &[])]);
    report(&mut world, "web", Phase::Unhealthy);
    assert_eq!(served(&world), [Phase::Healthy]);
}

#[test]
fn unhealthy_replica_does_not_hold_up_a_change_that_keeps_it() {
    let two = ServiceSpec { replicas: 2, ..docker("web", "v1", &[], &[]) };
    let mut with_settings = two.clone();
    with_settings.update.parallel = 2;
    let scaled = |replicas| ServiceSpec { replicas, ..two.clone() };
    for (changed, healthy) in [(with_settings, 1), (scaled(3), 2), (scaled(1), 1)] {
        let mut world = World::new();
        begin(&mut world, vec![two.clone()]);
        world.settle("shop/web");
        report(&mut world, "web", Phase::Unhealthy);
        let id = begin(&mut world, vec![changed]);
        world.settle("shop/web");
        assert_eq!((world.outcome(id), world.healthy("shop/web").len()), (Outcome::Succeeded, healthy));
    }
}

/// Updates services that were healthy, until all steps are done.
fn updated(names: &[&str], monitor: Option<u64>) -> (World, DeployId) {
    let version = |image| {
        let mut services: Vec<_> = names.iter().map(|name| docker(name, image, &[], &[])).collect();
        services[0].update.monitor = monitor.map(Duration::from_secs);
        services
    };
    let mut world = World::new();
    begin(&mut world, version("v1"));
    world.settle("shop/worker");
    let id = begin(&mut world, version("v2"));
    while world.work() || world.decide() {}
    assert!(names.iter().all(|name| world.state(id, name) == StepState::Done));
    (world, id)
}

#[test]
fn crash_rolls_an_update_back_only_within_the_monitored_time() {
    for (monitor, crash_after, expected, image) in [
        (None, 3, Outcome::Failed, "v1"),
        (None, 6, Outcome::Succeeded, "v2"),
        (Some(30), 20, Outcome::Failed, "v1"),
        (Some(0), 1, Outcome::Succeeded, "v2"),
    ] {
        let (mut world, id) = updated(&["worker", "web"], monitor);
        world.pass(Duration::from_secs(crash_after - 1));
        while world.decide() {}
        report(&mut world, "worker", Phase::Waiting);
        world.settle("shop/worker");
        assert_eq!(world.outcome(id), expected, "{monitor:?}, {crash_after}");
        assert_eq!(world.images("shop/web"), [image]);
    }
}

#[test]
fn monitored_time_outlasts_a_shorter_watch() {
    let (mut world, id) = updated(&["worker"], Some(30));
    Arc::make_mut(world.cluster.deploys.get_mut(&id).unwrap()).watch = Some(Duration::from_secs(3));
    world.pass(Duration::from_secs(20));
    while world.decide() {}
    report(&mut world, "worker", Phase::Waiting);
    assert_eq!(world.state(id, "worker"), StepState::RollingBack);
}

#[test]
fn replica_that_crashes_while_its_database_starts_is_monitored_after_its_restart() {
    let (mut world, id) = updated(&["worker", "db"], None);
    report(&mut world, "db", Phase::Running);
    report(&mut world, "worker", Phase::Waiting);
    report(&mut world, "db", Phase::Healthy);
    world.pass(Duration::from_secs(10));
    report(&mut world, "worker", Phase::Healthy);
    assert_eq!((world.state(id, "worker"), world.deploy(id).outcome), (StepState::Done, None));
    report(&mut world, "worker", Phase::Waiting);
    assert_eq!(world.state(id, "worker"), StepState::RollingBack);
}

#[test]
fn monitored_time_does_not_pass_while_the_node_cannot_report() {
    let (mut world, id) = updated(&["worker"], None);
    world.session_ages = world.cluster.nodes.keys().map(|node| (*node, Duration::ZERO)).collect();
    world.pass(Duration::from_secs(300));
    while world.decide() {}
    report(&mut world, "worker", Phase::Waiting);
    assert_eq!(world.state(id, "worker"), StepState::RollingBack);
}

#[test]
fn monitored_replica_that_exits_while_its_daemon_is_down_fails_the_update() {
    let (mut world, id) = updated(&["worker"], None);
    let alloc = world.cluster.allocs.values().find(|alloc| alloc.deploy == id).unwrap().clone();
    world.down.insert(alloc.node);
    world.probed.insert(alloc.node, Outage { machine: Reachability::Up, exited: [alloc.id.clone()].into() });
    while world.decide() {}
    assert_eq!(world.state(id, "worker"), StepState::RollingBack);
}

#[test]
fn successor_of_another_service_is_rolled_back_if_it_crashes_after_its_start() {
    let routed = |name, image| {
        let route = Route::new("shop.test", "/", 80.try_into().unwrap());
        ServiceSpec { routes: vec![route], ..docker(name, image, &[], &[]) }
    };
    let renamed = vec![routed("green", "v2")];
    let in_front = vec![docker("blue", "v1", &[], &[]), routed("green", "v2")];
    for services in [renamed, in_front] {
        let mut world = World::new();
        begin(&mut world, vec![routed("blue", "v1")]);
        world.settle("shop/blue");

        let id = begin(&mut world, services);
        while world.work() | world.decide() {}
        assert!(world.deploy(id).is_active(), "it is monitored");
        report(&mut world, "green", Phase::Waiting);
        world.settle("shop/blue");

        assert_eq!((world.outcome(id), world.healthy("shop/blue").len()), (Outcome::Failed, 1));
        let routes = world.cluster.routes();
        assert!(routes.iter().map(|(service, _)| service.name.as_str()).eq(["blue"]), "{routes:?}");
    }
}
