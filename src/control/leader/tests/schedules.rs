//! Tests tasks that start by themselves.

use std::time::Duration;

use mill_fsm::DataCommand;
use mill_fsm::transfer::{TransferKind, TransferStep};
use mill_model::spec::Overlap;
use mill_model::{AllocId, TaskSpec};

use super::*;
use crate::leader::transfers::new_transfer;

const MINUTE: Duration = Duration::from_secs(60);

/// A world with a task that hasn't run.
fn scheduled(times: &str, overlap: Overlap) -> World {
    let mut world = World::new();
    let schedule = Some(times.to_owned());
    let task = TaskSpec { schedule, overlap, on_deploy: Some(false), ..task("report", "r1") };
    world.begin(&project("shop", vec![], vec![task]), DeployKind::Deploy);
    world.settle("shop/report");
    assert!(world.cluster.spawns.is_empty(), "its deploy doesn't run it");
    world
}

/// Lets time pass while no run gets on.
fn runs_after(world: &mut World, time: Duration) -> usize {
    world.pass(time);
    while world.decide() {}
    world.cluster.spawns.len()
}

#[test]
fn overlap_decides_what_becomes_of_times_during_a_run() {
    for (overlap, during, after) in [(Overlap::Skip, 1, 1), (Overlap::Wait, 1, 2), (Overlap::Allow, 3, 3)] {
        let mut world = scheduled("* * * * *", overlap);
        assert_eq!(runs_after(&mut world, MINUTE), 1);
        runs_after(&mut world, MINUTE);
        assert_eq!(runs_after(&mut world, MINUTE), during, "{overlap:?}");
        world.settle("shop/report");
        assert_eq!(world.cluster.spawns.len(), after, "{overlap:?}");
        assert_eq!(runs_after(&mut world, MINUTE), after + 1, "{overlap:?}");
    }
}

#[test]
fn missed_times_make_one_late_start_and_the_last_run_is_kept() {
    let mut world = scheduled("0 0 1 * *", Overlap::Skip);
    let day = MINUTE * 24 * 60;
    runs_after(&mut world, day * 2);
    world.settle("shop/report");
    world.pass(day * 100);
    world.settle("shop/report");
    let last: Vec<AllocId> = world.cluster.spawns.keys().cloned().collect();
    assert_eq!(last.len(), 1);
    let workload = world.cluster.spawns[&last[0]].workload.clone();
    let next = next_run(&world.cluster, &workload, Some(&world.cluster.spawns[&last[0]])).unwrap();
    assert!(
        next.since(world.now) > Timings::default().ended_kept,
        "the test needs a pause in which runs are forgotten"
    );
    let pause = next.since(world.now) - MINUTE;
    runs_after(&mut world, pause);
    assert_eq!(world.cluster.spawns.keys().cloned().collect::<Vec<_>>(), last);
    runs_after(&mut world, MINUTE);
    assert!(world.cluster.spawns.len() == 1 && !world.cluster.spawns.contains_key(&last[0]));
}

#[test]
fn task_waits_during_a_restore_of_its_project_and_until_the_next() {
    let mut world = scheduled("* * * * *", Overlap::Skip);
    let group = ("shop".parse().unwrap(), [("data".parse().unwrap(), None)].into());
    let kind = TransferKind::Restore { backup: "ab".to_owned() };
    let restore = new_transfer(world.cluster.next_transfer(world.now), group, NodeId(1), kind);
    world.apply(DataCommand::BeginTransfer(restore.clone()).into()).unwrap();
    assert_eq!(runs_after(&mut world, MINUTE), 0);

    world.apply(DataCommand::AdvanceTransfer(restore.id, TransferStep::Copied(Bytes(1))).into()).unwrap();
    world.settle("shop/report");
    assert_eq!(runs_after(&mut world, MINUTE / 10), 0);
    assert_eq!(runs_after(&mut world, MINUTE / 2), 1);
}
