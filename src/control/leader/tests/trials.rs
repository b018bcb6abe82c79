//! Tests canaries, and deploys that are watched.

use std::time::Duration;

use mill_fsm::trial::TrialChange;
use mill_fsm::{CommandOutput, Rejected, StepReason};
use mill_model::{Ended, Incarnation, ProjectSpec};

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const WATCH: Duration = Duration::from_secs(120);

fn shop(version: u32, canary: u32) -> Arc<ProjectSpec> {
    let mut web = service("web", &format!("web{version}"), 3, &[]);
    web.update.canary = canary;
    project("shop", vec![web, service("api", &format!("api{version}"), 1, &["web"])], vec![])
}

/// Three nodes that run the first version, which has had nothing to be a canary beside.
fn running() -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    world.join(3, 1024, &[]);
    let id = world.begin(&shop(1, 1), DeployKind::Deploy);
    world.settle("shop/web");
    assert_eq!(world.outcome(id), Outcome::Succeeded);
    world
}

fn with_canary() -> (World, DeployId) {
    let mut world = running();
    let id = world.begin(&shop(2, 1), DeployKind::Deploy);
    assert_eq!(promote(&mut world, id), Err(Rejected::NoTrial(id)));
    assert_eq!(world.settle("shop/web"), 3);
    assert_eq!(serving(&world, "shop/web"), ["web1", "web1", "web1", "web2"]);
    (world, id)
}

fn watched() -> (World, DeployId) {
    watch(running(), shop(2, 0))
}

fn watch(mut world: World, target: Arc<ProjectSpec>) -> (World, DeployId) {
    let (kind, by, watch) = (DeployKind::Deploy, String::new(), Some(WATCH));
    let begin =
        Command::BeginDeploy(mill_fsm::NewDeploy { watch, ..mill_fsm::NewDeploy::new(kind, target, by) });
    let Ok(CommandOutput::Deploy(id)) = world.apply(begin) else { panic!("no deploy begins") };
    world.settle("shop/web");
    assert_eq!((world.state(id, "api"), world.deploy(id).outcome), (StepState::Done, None));
    (world, id)
}

fn promote(world: &mut World, id: DeployId) -> Result<CommandOutput, Rejected> {
    world.apply(Command::AdvanceTrial(id, TrialChange::Promote(vec!["web".parse().unwrap()])))
}

fn image_of(world: &World, alloc: &mill_fsm::Alloc) -> String {
    world.cluster.runnables[&alloc.version.hash].container().image.repository.clone()
}

fn serving(world: &World, service: &str) -> Vec<String> {
    let healthy = world.healthy(service);
    let mut images: Vec<String> =
        healthy.iter().map(|id| image_of(world, &world.cluster.allocs[id])).collect();
    images.sort();
    images
}

/// A replica of this image ends once, and is healthy again before the leader looks.
fn hiccup(world: &mut World, image: &str, failure: Failure) {
    world.pass(Duration::from_secs(5));
    let alloc =
        world.cluster.allocs.values().find(|it| it.is_wanted() && image_of(world, it) == image).unwrap();
    let (at, failure) = (world.now, Some(failure));
    let last_end = Some(Ended { incarnation: Incarnation(1), failure, at, code: None, overdue: false });
    let status =
        AllocStatus { revision: alloc.status.revision + 1, last_end, failures: 1, ..alloc.status.clone() };
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![status] }).unwrap();
    world.settle("shop/web");
}

#[test]
fn canary_waits_beyond_the_deadline_and_holds_up_what_depends_on_it() {
    let (mut world, id) = with_canary();
    world.pass(DAY);
    world.settle("shop/web");
    assert_eq!((world.state(id, "web"), world.state(id, "api")), (StepState::Rolling, StepState::Waiting));
    promote(&mut world, id).unwrap();
    assert_eq!(world.settle("shop/web"), 3);
    assert_eq!(world.outcome(id), Outcome::Succeeded);
    assert_eq!(serving(&world, "shop/web"), ["web2"; 3]);

    let back = world.begin(&shop(1, 1), DeployKind::Rollback { to: DeployId(1) });
    world.settle("shop/web");
    assert_eq!(world.outcome(back), Outcome::Succeeded);
}

#[test]
fn both_versions_are_kept_at_their_counts_when_a_node_fails() {
    for node in 1..=3 {
        let (mut world, id) = with_canary();
        world.down.insert(NodeId(node));
        world.pass(DAY);
        world.settle("shop/web");
        assert_eq!(serving(&world, "shop/web"), ["web1", "web1", "web1", "web2"], "node {node}");
        assert_eq!(world.state(id, "web"), StepState::Rolling);
    }
}

#[test]
fn canary_that_is_cancelled_or_crashes_goes_and_the_old_replicas_stay() {
    for outcome in [Outcome::Cancelled, Outcome::Failed] {
        let (mut world, id) = with_canary();
        hiccup(&mut world, "web1", Failure::Exited { code: 1 });
        hiccup(&mut world, "web2", Failure::Vanished);
        assert_eq!(world.state(id, "web"), StepState::Rolling);
        match outcome {
            Outcome::Failed => hiccup(&mut world, "web2", Failure::OutOfMemory),
            _ => drop(world.apply(Command::CancelDeploy { deploy: id, outcome }).unwrap()),
        }
        assert_eq!(world.settle("shop/web"), 3);
        assert_eq!(world.outcome(id), outcome);
        assert_eq!(serving(&world, "shop/web"), ["web1"; 3]);
    }
}

#[test]
fn canary_that_never_starts_fails_the_deploy() {
    let mut world = running();
    world.fails.push(("web2", Failure::Exited { code: 1 }));
    let id = world.begin(&shop(2, 2), DeployKind::Deploy);
    assert_eq!(world.settle("shop/web"), 3);
    assert_eq!(world.outcome(id), Outcome::Failed);
}

#[test]
fn watch_ends_at_its_time_or_on_request() {
    for is_asked in [false, true] {
        let (mut world, id) = watched();
        world.pass(Duration::from_secs(110));
        world.settle("shop/web");
        assert_eq!(world.decided().wake, Some(world.deploy(id).watched().unwrap().1));
        match is_asked {
            true => drop(world.apply(Command::AdvanceTrial(id, TrialChange::EndWatch)).unwrap()),
            false => world.pass(WATCH),
        }
        world.settle("shop/web");
        assert_eq!(world.outcome(id), Outcome::Succeeded);
    }
}

#[test]
fn crash_in_a_watch_takes_back_all_stateless_services() {
    let (mut world, id) = watched();
    hiccup(&mut world, "api2", Failure::Signalled { signal: 11 });
    assert_eq!(world.outcome(id), Outcome::Failed);
    assert_eq!(
        [serving(&world, "shop/web"), serving(&world, "shop/api")].concat(),
        ["web1", "web1", "web1", "api1"]
    );
    let web = &world.deploy(id).steps[&"web".parse::<mill_model::WorkloadName>().unwrap()];
    assert_eq!(web.reason, Some(StepReason::TakenBackWith { name: "api".parse().unwrap() }));
}

#[test]
fn crash_in_a_watch_leaves_a_healthy_database_on_its_new_version() {
    let with_database = |version: u32| {
        let mut db = volumes::mounting("db", &["data"], false);
        db.container.image = service("db", &format!("db{version}"), 1, &[]).container.image;
        project("shop", vec![db, service("api", &format!("api{version}"), 1, &["db"])], vec![])
    };
    let mut world = World::new();
    world.begin(&with_database(1), DeployKind::Deploy);
    world.settle("shop/api");

    let (mut world, id) = watch(world, with_database(2));
    hiccup(&mut world, "api2", Failure::Signalled { signal: 11 });
    assert_eq!(world.outcome(id), Outcome::Failed);
    assert_eq!([serving(&world, "shop/db"), serving(&world, "shop/api")].concat(), ["db2", "api1"]);
}
