//! Runs random sequences of real commands against a node in this process, and compares the containers with a model.
//!
//! [`steps`] draws the clients, edits, commands and faults. [`model`] predicts their results, and [`checks`] holds the
//! product to its promises (docs/reference/guarantees.md) after each command. A failing sequence is shrunk.
//!
//! [`data_model`] and [`data_checks`] do the same for the commands that delete, save and bring back volumes.
//! [`backup_year`] checks P21 after each day of a year.
//! [`updates`] moves tags under a project with `auto-update`, and fills its disk.
//!
//! `MILL_MODEL_SEEDS=100..200` runs other seeds.

mod backup_year;
mod checks;
mod data_checks;
mod data_model;
mod gate;
mod model;
mod planted;
mod steps;
mod updates;
mod world;

use std::ops::Range;

use self::checks::{Checker, Violation};
use self::data_model::Up;
use self::steps::{Command, Edit, Environment, Fault, Flaw, Service, Step, Storage, User, Verb};
use self::world::{Rewrite, World};
use super::client::run_test;

/// The seeds of each run. Two tests share them, so that they run in parallel.
const SEEDS: Range<u64> = 0..12;

/// The seeds for the model of data. Each takes about five seconds.
const DATA_SEEDS: Range<u64> = 0..4;

#[test]
fn commands_keep_their_promises_with_even_seeds() {
    check_seeds(0);
}

#[test]
fn commands_keep_their_promises_with_odd_seeds() {
    check_seeds(1);
}

#[test]
fn data_survives_scaling_and_returns_with_reverts_and_restores() {
    for seed in seeds(DATA_SEEDS) {
        eprintln!("seed {seed}");
        run_test(async || data_checks::run(&data_model::draw(seed)).await);
    }
}

#[test]
fn daily_backups_outlast_a_year_of_a_deployers_commands() {
    for seed in seeds(0..1) {
        eprintln!("seed {seed}");
        run_test(async || backup_year::run(seed).await);
    }
}

#[test]
fn moving_tags_and_full_disks_leave_a_working_set_of_images() {
    for seed in seeds(0..3) {
        eprintln!("seed {seed}");
        run_test(async || updates::run(seed).await);
    }
}

#[test]
fn renewed_volumes_keep_the_order_of_their_replicas_and_a_revert_finds_their_places() {
    use data_model::Step::{DownWithVolumes, Revert};
    let up = |replicas, renews| {
        data_model::Step::Up(Up { replicas, renews, password: 1, crashes: false, consents: false })
    };
    // The last deploys reuse the names of deleted volumes for other replicas.
    let steps = [
        up(1, false),
        up(3, true),
        up(1, false),
        up(1, true),
        up(3, false),
        up(1, false),
        Revert(None),
        up(1, true),
        DownWithVolumes,
        up(1, false),
        Revert(None),
    ];
    run_test(async || data_checks::run(&steps).await);
}

#[test]
fn start_skips_a_service_that_a_failed_deploy_was_to_add() {
    let crashing = Verb::Up { scale: None, flaw: Some(Flaw::CrashingImage) };
    check(&[on_node(Verb::UP), Step::Edit(Edit::ToggleAgent), on_node(crashing), on_node(Verb::Start)]);
}

#[test]
fn rollback_skips_the_removal_of_a_service() {
    let down =
        Command { service: Some(Service::Db), ..Command::new(User::Node, Verb::Down { volumes: false }) };
    let update = Step::Edit(Edit::NewVersion);
    check(&[on_node(Verb::UP), Step::Run(down, None), update, on_node(Verb::UP), on_node(Verb::Rollback)]);
}

#[test]
fn copy_of_an_interrupted_deploy_needs_consent_again() {
    let consenting = Command { consents: true, ..Command::new(User::Laptop, Verb::UP) };
    for request in 7..10 {
        check(&[
            on_node(Verb::UP),
            Step::Edit(Edit::Storage(Storage::Directory)),
            Step::Run(consenting.clone(), Some(Fault::Kill { request })),
            Step::Run(Command::new(User::Ci, Verb::UP), None),
        ]);
    }
}

#[test]
fn rollback_returns_to_a_config_that_a_failed_deploy_brought_and_a_later_one_confirmed() {
    let consenting = |verb| Step::Run(Command { consents: true, ..Command::new(User::Ci, verb) }, None);
    check(&[
        consenting(Verb::UP),
        Step::Edit(Edit::Storage(Storage::Volume("store"))),
        consenting(Verb::Up { scale: None, flaw: Some(Flaw::CrashingImage) }),
        consenting(Verb::UP),
        consenting(Verb::Scale(3)),
        consenting(Verb::Rollback),
    ]);
}

#[test]
fn preview_takes_neither_the_cpus_nor_the_host_of_a_later_deploy() {
    let preview = |verb| {
        Step::Run(Command { environment: Environment::Preview, ..Command::new(User::PreviewCi, verb) }, None)
    };
    let staging = Command { environment: Environment::Staging, ..Command::new(User::Ci, Verb::UP) };
    check(&[preview(Verb::UP), on_node(Verb::UP), preview(Verb::TAKE_HOST), Step::Run(staging, None)]);
}

fn on_node(verb: Verb) -> Step {
    Step::Run(Command::new(User::Node, verb), None)
}

fn check(steps: &[Step]) {
    run(steps, world::unchanged).unwrap_or_else(|violation| panic!("{violation}"));
}

fn seeds(default: Range<u64>) -> Range<u64> {
    std::env::var("MILL_MODEL_SEEDS").map_or(default, |text| {
        let (from, to) = text.split_once("..").expect("MILL_MODEL_SEEDS is FROM..TO");
        from.parse().unwrap()..to.parse().unwrap()
    })
}

fn check_seeds(remainder: u64) {
    let mut reports = vec![];
    for seed in seeds(SEEDS).filter(|seed| seed % 2 == remainder) {
        // A command that hangs ends the test with a panic.
        eprintln!("seed {seed}");
        let steps = steps::draw(seed);
        if let Err(violation) = run(&steps, world::unchanged) {
            // Shrinking may take minutes.
            eprintln!("seed {seed}, before shrinking: {violation}");
            reports.push(format!("seed {seed}: {}", shrink(steps, violation)));
        }
    }
    assert!(reports.is_empty(), "{}", reports.join("\n\n"));
}

/// Runs the steps in a new cluster, on paused time.
fn run(steps: &[Step], rewrite: Rewrite) -> Result<(), Violation> {
    run_test(async || {
        let mut checker = Checker::new(World::new(rewrite).await);
        for step in steps {
            checker.run(step).await?;
        }
        Ok(())
    })
}

/// Removes each step without which the same promise is still broken.
fn shrink(mut steps: Vec<Step>, mut violation: Violation) -> Violation {
    steps.truncate(violation.steps);
    for index in (0..steps.len() - 1).rev() {
        if index >= steps.len() {
            continue;
        }
        let mut shorter = steps.clone();
        shorter.remove(index);
        if let Err(same) = run(&shorter, world::unchanged)
            && same.promise == violation.promise
        {
            shorter.truncate(same.steps);
            steps = shorter;
            violation = same;
        }
    }
    violation
}
