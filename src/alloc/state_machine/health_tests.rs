//! Tests which failed checks and which exits restart a replica.

use mill_model::spec::{ContainerOptions, HealthCheck, Hook, Lifecycle, OnFailure};

use super::test_lifecycle::{ONE, START, TestLifecycle, assignment, checked, plain};
use super::*;
use crate::Kind;

fn running(change: impl FnOnce(&mut HealthCheck)) -> TestLifecycle {
    let mut kind = checked();
    if let Kind::Service { health: Some(health), .. } = &mut kind {
        change(health);
    }
    TestLifecycle::running(kind, None)
}

#[test]
fn hurried_checks_count_once_in_each_interval_after_the_start_period() {
    for (period, first) in [(30, 30), (5, 10)] {
        let mut story = running(|health| health.start_period = Duration::from_secs(period));
        for (seconds, seen) in [(first, "a"), (10, "b"), (10, "c")] {
            for _ in 0..5 {
                story.answer(Err("hurried"));
                story.is(Phase::Running);
                story.fire(TimerKind::Check);
            }
            assert_eq!(story.fire(TimerKind::StartPeriod), Duration::from_secs(seconds));
            story.answer(Err(seen));
            if seen != "c" {
                story.fire(TimerKind::Check);
            }
        }
        assert!(story.has(&Effect::Signal { incarnation: ONE }));
        story.exit(0);
        story.is(Phase::Waiting);
        assert_eq!(story.last_failure(), Some(Failure::Unhealthy { last: "c".into() }));
    }
}

#[test]
fn unhealthy_replica_without_traffic_keeps_running_and_recovers() {
    let mut story = running(|health| health.on_failure = OnFailure::NoTraffic);
    for _ in 0..5 {
        story.fire(TimerKind::StartPeriod);
        story.answer(Err("no database"));
        story.fire(TimerKind::Check);
    }
    story.answer(Ok(()));
    story.is(Phase::Healthy);
    for _ in 0..5 {
        story.fire(TimerKind::Check);
        story.answer(Err("no database"));
    }
    let found = vec![FoundContainer { incarnation: ONE, state: ContainerState::Running }];
    assert!(!story.timers.contains_key(&TimerKind::Drain));
    let mut story = story.restarted(Duration::from_secs(60), found);
    story.is(Phase::Unhealthy);
    assert!(!story.timers.contains_key(&TimerKind::Drain), "nor does the next daemon end it");
    story.answer(Ok(()));
    story.is(Phase::Healthy);
}

#[test]
fn replica_that_may_end_is_completed_by_0_and_restarted_by_other_codes() {
    let assignment = Arc::new(Assignment { may_end: true, ..assignment(plain(), None) });
    let life = AllocStateMachine::new(assignment, vec![], LastReported::default(), Arc::default(), START);
    let mut story = TestLifecycle::over(life).after(Input::Resume { found: vec![] }).run(1);
    story.exit(1);
    story.fire(TimerKind::Backoff);
    let mut story = story.run(2);
    story.exit(0);
    let story = story.restarted(Duration::from_secs(600), vec![]);
    story.is(Phase::Completed);
    assert!(story.timers.is_empty() && story.life.status().failures == 0);
    story.after(Input::Stop).after(Input::Removed { incarnation: Incarnation(2) }).is(Phase::Stopped);
}

fn running_with(kind: Kind, change: impl FnOnce(&mut ContainerOptions)) -> TestLifecycle {
    let mut assignment = assignment(kind, None);
    change(&mut assignment.container.options);
    let life =
        AllocStateMachine::new(Arc::new(assignment), vec![], LastReported::default(), Arc::default(), START);
    TestLifecycle::over(life).after(Input::Resume { found: vec![] }).run(1)
}

#[test]
fn slow_first_start_is_marked_unhealthy_and_recovers_with_the_lifecycle_of_docker() {
    let Kind::Service { health: Some(check) } = checked() else { panic!("it has a check") };
    let health = Some(HealthCheck { on_failure: OnFailure::NoTraffic, ..check });
    let mut story = running_with(Kind::Service { health }, |options| options.lifecycle = Lifecycle::Docker);
    for _ in 0..3 {
        story.is(Phase::Running);
        story.fire(TimerKind::StartPeriod);
        story.answer(Err("migrating"));
        story.fire(TimerKind::Check);
    }
    story.is(Phase::Unhealthy);
    assert!(!story.timers.contains_key(&TimerKind::Drain));
    story.answer(Ok(()));
    story.is(Phase::Healthy);
}

#[test]
fn docker_lifecycle_restarts_at_once_after_ten_seconds() {
    for (code, seconds, delays, failures) in
        [(0, 11, [100; 3], 1), (1, 11, [100; 3], 3), (0, 9, [1000, 5000, 30_000], 3)]
    {
        let mut story = running_with(plain(), |options| options.lifecycle = Lifecycle::Docker);
        for (next, delay) in (2..).zip(delays) {
            story.now = story.now.after(Duration::from_secs(seconds));
            story.exit(code);
            assert_eq!(story.fire(TimerKind::Backoff).as_millis(), delay);
            story = story.run(next);
        }
        assert_eq!(story.life.status().failures, failures);
    }
}

#[test]
fn replica_stays_stopped_after_its_last_restart() {
    let mut story = running_with(plain(), |options| options.max_restarts = Some(1));
    story.exit(3);
    story.fire(TimerKind::Backoff);
    let mut story = story.run(2);
    story.exit(3);
    let story = story.restarted(Duration::from_secs(600), vec![]);
    assert!(story.life.status().is_out_of_restarts() && story.timers.is_empty());
}

#[test]
fn stop_signal_follows_the_pre_stop_commands_even_if_the_daemon_dies_meanwhile() {
    let (commands, signal) = (Effect::PreStop { incarnation: ONE }, Effect::Signal { incarnation: ONE });
    let running = || vec![FoundContainer { incarnation: ONE, state: ContainerState::Running }];
    let story = running_with(plain(), |options| options.pre_stop = vec![Hook::default()]).after(Input::Stop);
    assert!(story.has(&commands) && !story.has(&signal));

    let story = story.restarted(Duration::from_secs(600), running());
    assert!(story.has(&commands) && !story.has(&signal));
    let story = story.after(Input::PreStopEnded { incarnation: ONE, failure: None });
    assert!(story.has(&signal));

    let story = story.restarted(Duration::from_secs(1), running());
    assert!(!story.has(&commands) && !story.has(&signal));
}

#[test]
fn order_to_stop_may_replace_the_grace_period() {
    let stopped = |seconds| {
        let story = TestLifecycle::running(plain(), None);
        story.after(Input::SetGrace(Duration::from_secs(seconds))).after(Input::Stop)
    };
    assert_eq!(stopped(60).fire(TimerKind::Grace), Duration::from_secs(60));
    let killed = stopped(0);
    assert!(
        killed.has(&Effect::Kill { incarnation: ONE }) && !killed.has(&Effect::Signal { incarnation: ONE })
    );
}
