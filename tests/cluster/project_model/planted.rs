//! Plants a fault for each promise, to show that the checks notice it.

use super::checks::Promise;
use super::run;
use super::steps::{Command, Edit, Environment, Flaw, Step, Storage, User, Verb};
use super::world::{Rewrite, unchanged};

/// Runs the steps after a first deploy. They must break the promise only with the fault.
fn expect(promise: Promise, steps: &[Step], fault: Rewrite) {
    let steps = [&[Step::Run(Command::new(User::Laptop, Verb::UP), None)], steps].concat();
    if let Err(violation) = run(&steps, unchanged) {
        panic!("{violation}");
    }
    let violation = run(&steps, fault).unwrap_err();
    assert_eq!((violation.promise, violation.steps), (promise, steps.len()), "{violation}");
}

/// Returns a command whose line differs from that of the first deploy.
fn by_compose(verb: Verb) -> Step {
    Step::Run(Command { is_compose: true, ..Command::new(User::Ci, verb) }, None)
}

fn replace(line: &str, with: &[&str]) -> Vec<String> {
    if line == "up" { unchanged(line) } else { with.iter().map(|it| it.replace("LINE", line)).collect() }
}

#[test]
fn failed_deploy_that_loses_replicas_is_noticed() {
    let crash = by_compose(Verb::Up { scale: None, flaw: Some(Flaw::CrashingImage) });
    expect(Promise::FailedDeployIsInvisible, &[crash], |line| {
        replace(line, &["LINE", "scale web=0", "why none"])
    });
}

#[test]
fn refusal_that_stores_a_secret_is_noticed() {
    let refused = by_compose(Verb::Up { scale: None, flaw: Some(Flaw::ServiceAsTask) });
    expect(Promise::RefusalChangesNothing, &[refused], |line| {
        replace(line, &["secret set DB_PASSWORD new", "LINE"])
    });
}

#[test]
fn deleted_volume_is_noticed() {
    // The node removes the files a moment later, and the next command gives it that time.
    let down = by_compose(Verb::Down { volumes: false });
    expect(Promise::DataIsKept, &[down], |line| replace(line, &["LINE --volumes", "top --once"]));
}

#[test]
fn false_success_is_noticed() {
    expect(Promise::SuccessMeansSuccess, &[by_compose(Verb::Stop)], |line| replace(line, &[]));
}

#[test]
fn wrong_order_of_a_stop_is_noticed() {
    expect(Promise::DependentsStopFirst, &[by_compose(Verb::Stop)], |line| {
        replace(line, &["stop db", "LINE"])
    });
}

#[test]
fn other_data_without_consent_is_noticed() {
    let rename = Step::Edit(Edit::Storage(Storage::Volume("store")));
    expect(Promise::OwnData, &[rename, by_compose(Verb::UP)], |line| replace(line, &["LINE --yes"]));
}

#[test]
fn command_in_another_environment_is_noticed() {
    let staging = Command { environment: Environment::Staging, ..Command::new(User::Ci, Verb::Stop) };
    expect(Promise::EnvironmentsAreIsolated, &[Step::Run(staging, None)], |line| replace(line, &["stop"]));
}
