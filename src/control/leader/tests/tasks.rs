//! Tests which programs that end a deploy runs, and what it makes of their end.

use std::time::Duration;

use mill_fsm::{Change, Obstacle, StepReason, StepState};
use mill_model::TaskSpec;

use super::*;

fn chore(name: &str, image: &str, on_deploy: Option<bool>, depends_on: &[&str]) -> TaskSpec {
    let depends_on = depends_on.iter().map(|name| name.parse().unwrap()).collect();
    TaskSpec { on_deploy, depends_on, ..task(name, image) }
}

#[test]
fn task_runs_at_deploys_that_change_it_unless_it_is_from_before_tasks_did() {
    let mut world = World::new();
    let versions = [
        ("t1", None, false),
        ("t2", Some(true), false),
        ("t3", Some(true), true),
        ("t3", Some(true), false),
        ("t4", Some(false), false),
    ];
    for (image, on_deploy, runs) in versions {
        let id = world
            .begin(&project("shop", vec![], vec![chore("seed", image, on_deploy, &[])]), DeployKind::Deploy);
        world.settle("shop/seed");
        assert_eq!(world.cluster.allocs.values().any(|alloc| alloc.deploy == id), runs, "{image}");
    }
}

#[test]
fn task_waits_for_its_service_and_has_its_own_dependencies_run() {
    let mut world = World::new();
    let tasks =
        vec![chore("seed", "s1", Some(true), &["schema"]), chore("schema", "m1", Some(false), &["db"])];
    let target = project("shop", vec![service("db", "db1", 1, &[])], tasks);
    assert_eq!(
        in_order(&target).iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["db", "schema", "seed"]
    );
    let id = world.begin(&target, DeployKind::Deploy);
    while world.decide() | world.work() {
        for (first, then) in [("db", "schema"), ("schema", "seed")] {
            assert!(world.state(id, first) == StepState::Done || world.state(id, then) == StepState::Waiting);
        }
    }
    assert_eq!(world.deploy(id).steps.values().filter(|step| step.change == Change::Run).count(), 2);
    assert_eq!(world.outcome(id), Outcome::Succeeded);
}

#[test]
fn completed_replica_ends_its_deploy_and_is_not_replaced_when_its_node_is_down() {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    let worker = ServiceSpec { may_end: true, ..service("worker", "w1", 1, &[]) };
    let id = world.begin(&project("shop", vec![worker], vec![]), DeployKind::Deploy);
    while world.decide() {}
    let alloc = Arc::clone(world.cluster.allocs.values().next().unwrap());
    let status = AllocStatus { phase: Phase::Completed, revision: 1, ..alloc.status.clone() };
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![status] }).unwrap();
    while world.decide() {}
    world.down.insert(alloc.node);
    world.pass(Timings::default().ended_kept * 2);
    while world.decide() {}
    assert_eq!(world.outcome(id), Outcome::Succeeded);
    assert_eq!(world.cluster.allocs.keys().collect::<Vec<_>>(), [&alloc.id]);
}

#[test]
fn deploy_that_finds_no_room_in_time_says_so() {
    let mut world = World::new();
    let mut web = service("web", "w1", 1, &[]);
    web.container.resources.memory = Bytes(1 << 50);
    let id = world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    world.pass(defaults::UPDATE_DEADLINE + Duration::from_secs(1));
    world.settle("shop/web");
    let reason = world.deploy(id).steps.values().next().unwrap().reason.clone();
    let Some(StepReason::Deadline { obstacle: Some(Obstacle::NoPlace { nodes }), .. }) = reason else {
        panic!("{reason:?}")
    };
    assert!(nodes.contains("has only"), "{nodes}");
}

#[test]
fn task_of_a_cancelled_deploy_is_told_to_stop_once() {
    let mut world = World::new();
    let deploy = world.begin(
        &project("shop", vec![service("web", "v1", 1, &["job"])], vec![task("job", "v1")]),
        DeployKind::Deploy,
    );
    while world.decide() {}
    world.apply(Command::CancelDeploy { deploy, outcome: Outcome::Cancelled }).unwrap();

    let mut stops = 0;
    for _ in 0..5 {
        stops +=
            world.decided().commands.iter().filter(|it| matches!(it, Command::StopAllocs { .. })).count();
        world.decide();
    }
    assert_eq!(stops, 1);
}
