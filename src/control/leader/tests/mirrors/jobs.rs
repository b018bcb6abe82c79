//! Tests jobs that have set a mirrored volume up.

use super::super::replacements::{complete, complete_with, replica};
use super::*;

#[test]
fn completed_job_follows_a_failover_without_running_again() {
    let user = |name| ServiceSpec {
        availability: Some(Availability::High),
        ..mounting(name, &["data", "wal"], true)
    };
    let mut world = in_sync_with(vec![user("a"), ServiceSpec { may_end: true, ..user("job") }]);
    complete(&mut world, "job");
    world.down.insert(NodeId(1));
    rest(&mut world);
    world.pass(Duration::from_secs(1));
    step(&mut world, 2, MirrorStep::Promote);
    rest(&mut world);

    let found = ["a", "job"].map(|name| replica(&world, name)).map(|it| (it.node.0, it.status.phase));
    assert_eq!(found, [(2, Phase::Healthy), (2, Phase::Completed)]);
}

#[test]
fn service_that_the_failure_of_its_disk_has_ended_starts_on_the_mirror() {
    for (minutes, expected) in [(0, Phase::Healthy), (10, Phase::Completed)] {
        let mut world = in_sync_with(vec![ServiceSpec { may_end: true, ..database(Availability::High) }]);
        complete_with(&mut world, "a", Some(Failure::Exited { code: 1 }));
        world.pass(Duration::from_secs(minutes * 60 + 1));
        step(&mut world, 2, MirrorStep::Promote);

        let new = replica(&world, "a");
        assert_eq!((new.node.0, new.status.phase), (2, expected));
    }
}
