//! Tests the stop, start and restart of services, and their order.

use mill_fsm::EventKind;
use mill_model::limits::{HISTORY_KEPT, HISTORY_RECENT};
use mill_model::{ProjectSpec, RunAction, ServiceSpec};

use super::sidecars::{owner, sidecar};
use super::volumes::three_nodes;
use super::*;

/// `web` needs `db` through a migration.
fn shop(version: &str) -> Arc<ProjectSpec> {
    let mut migrate = task("migrate", "v1");
    migrate.depends_on = vec!["db".parse().unwrap()];
    let services = vec![service("db", "db", 1, &[]), service("web", version, 3, &["migrate"])];
    project("shop", services, vec![migrate])
}

fn deployed(target: &Arc<ProjectSpec>) -> World {
    let mut world = three_nodes();
    world.begin(target, DeployKind::Deploy);
    world.settle("shop/web");
    world
}

fn present(world: &World) -> &mill_fsm::Project {
    world.cluster.projects.values().next().unwrap()
}

fn run(world: &mut World, action: RunAction, names: &[&str]) -> DeployId {
    let services = names.iter().map(|name| name.parse().unwrap()).collect();
    let id = world.begin(&Arc::new(present(world).spec()), DeployKind::RunState { action, services });
    world.settle("shop/web");
    id
}

/// Lists the services in the order in which their steps began and ended.
fn order(world: &World, id: DeployId) -> Vec<&str> {
    let changes = world.cluster.events.iter().filter_map(|event| match &event.kind {
        EventKind::StepChanged { deploy, workload, state, change, .. }
            if *deploy == id && *state != StepState::Waiting && *change != mill_fsm::Change::Nothing =>
        {
            Some(workload.name.as_str())
        }
        _ => None,
    });
    changes.collect()
}

#[test]
fn dependents_stop_first_and_start_last_also_through_a_task() {
    let mut world = deployed(&shop("v1"));
    let stop = run(&mut world, RunAction::Stop, &["db", "web"]);
    assert_eq!(order(&world, stop), ["web", "web", "db", "db"]);
    let start = run(&mut world, RunAction::Start, &["db", "web"]);
    assert_eq!(order(&world, start), ["db", "db", "web", "web"]);
    assert_eq!(world.healthy("shop/web").len(), 3);

    let down = world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/web");
    assert_eq!(order(&world, down), ["web", "web", "db", "db"]);
}

#[test]
fn sidecar_stops_before_its_owner_and_starts_with_it() {
    let mut world = deployed(&project("shop", vec![owner("vpn", 2), sidecar("app")], vec![]));
    let stop = run(&mut world, RunAction::Stop, &["app", "vpn"]);
    assert_eq!(order(&world, stop), ["app", "app", "vpn", "vpn"]);
    run(&mut world, RunAction::Start, &["app", "vpn"]);
    assert_eq!([world.healthy("shop/app").len(), world.healthy("shop/vpn").len()], [2, 2]);
}

#[test]
fn global_service_stays_stopped_when_a_node_joins() {
    let global = ServiceSpec { per_node: true, ..service("web", "v1", 1, &[]) };
    let mut world = deployed(&project("shop", vec![global], vec![]));
    run(&mut world, RunAction::Stop, &["web"]);
    world.join(4, 1024, &[]);
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web"), []);
    run(&mut world, RunAction::Start, &["web"]);
    assert_eq!(world.healthy("shop/web").len(), 4);
}

#[test]
fn service_that_fails_to_start_leaves_the_others_running() {
    let mut world = deployed(&shop("v1"));
    run(&mut world, RunAction::Stop, &["db", "web"]);
    world.fails.push(("v1", Failure::Exited { code: 1 }));
    let start = run(&mut world, RunAction::Start, &["db", "web"]);
    assert_eq!((world.outcome(start), world.healthy("shop/db").len()), (Outcome::Failed, 1));
}

#[test]
fn many_stops_and_starts_leave_the_target_of_a_rollback() {
    let mut world = deployed(&shop("v1"));
    world.begin(&shop("v2"), DeployKind::Deploy);
    world.settle("shop/web");
    for _ in 0..HISTORY_KEPT {
        run(&mut world, RunAction::Stop, &["db"]);
        run(&mut world, RunAction::Start, &["db"]);
    }
    assert_eq!(present(&world).rollback_target().map(|past| &past.target), Some(&shop("v1")));
    assert_eq!((present(&world).history.len(), world.cluster.deploys.len()), (HISTORY_KEPT, HISTORY_KEPT));
}

#[test]
fn failed_deploys_displace_no_release() {
    let release = |image: &str| project("shop", vec![service("web", image, 1, &[])], vec![]);
    let mut world = World::new();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    let good = (0..=HISTORY_KEPT).map(|number| format!("v{number}"));
    for image in good.chain(vec!["broken".to_owned(); HISTORY_KEPT]) {
        world.begin(&release(&image), DeployKind::Deploy);
        world.settle("shop/web");
    }

    let history = &present(&world).history;
    assert_eq!(history[0].target, release("v1"));
    assert_eq!(history.len(), HISTORY_KEPT + HISTORY_RECENT);
    assert_eq!(world.cluster.deploys.len(), history.len());
}

#[test]
fn update_does_not_wait_for_a_dependency_that_its_deploy_removes() {
    let web = |version| service("web", version, 1, &["db"]);
    let mut world = deployed(&project("shop", vec![service("db", "db", 1, &[]), web("v2")], vec![]));
    let id = world.begin(&project("shop", vec![web("v1")], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    assert_eq!(order(&world, id), ["web", "web", "db", "db"]);
}
