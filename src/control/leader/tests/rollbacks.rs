//! Tests the rollback of a whole project.

use mill_fsm::{NewDeploy, ProjectChange, StepReason};
use mill_model::outage::Reachability;
use mill_model::spec::{Place, Route, UpdateOrder};
use mill_model::{Bytes, ServiceSpec};

use super::volumes::{deploy, mounting, three_nodes};
use super::*;

const CRASH: Failure = Failure::Exited { code: 1 };

fn database(image: &str) -> ServiceSpec {
    let mut spec = mounting("db", &["data"], false);
    spec.container.image = format!("r.test/{image}").parse().unwrap();
    spec
}

#[test]
fn failed_release_rolls_back_stateless_services_and_scheduled_tasks() {
    let release = |version: &str, web: &str| {
        let services = vec![
            database(version),
            service("worker", version, 2, &[]),
            service("web", web, 1, &["db", "worker"]),
        ];
        project("shop", services, vec![task("report", version)])
    };
    let mut world = World::new();
    world.fails.push(("broken", CRASH));
    world.begin(&release("v1", "v1"), DeployKind::Deploy);
    world.settle("shop/worker");
    let id = world.begin(&release("v2", "broken"), DeployKind::Deploy);

    assert_eq!(world.settle("shop/worker"), 2);
    assert_eq!(world.outcome(id), Outcome::Failed);
    assert_eq!(world.images("shop/worker"), ["v1", "v1"]);
    assert_eq!(world.images("shop/db"), ["v2"]);
    assert_eq!(world.state(id, "report"), StepState::Skipped);
}

#[test]
fn failed_rename_brings_the_removed_service_back() {
    let mut world = World::new();
    world.fails.push(("broken", CRASH));
    deploy(&mut world, vec![database("v1")]);
    world.begin(&project("shop", vec![mounting("broken", &["data"], false)], vec![]), DeployKind::Deploy);
    world.settle("shop/db");
    assert_eq!(world.images("shop/db"), ["v1"]);
}

#[test]
fn rollback_to_a_failing_version_ends_and_admits_the_next_deploy() {
    let mut world = World::new();
    deploy(&mut world, vec![database("v1")]);
    world.fails = vec![("v1", CRASH), ("v2", CRASH)];
    let failed = world.begin(&project("shop", vec![database("v2")], vec![]), DeployKind::Deploy);
    let fixed = world.begin(&project("shop", vec![database("v3")], vec![]), DeployKind::Deploy);
    world.settle("shop/db");

    let reason = &world.deploy(failed).failed_step().unwrap().reason;
    assert!(matches!(reason, Some(StepReason::RollbackFailed { failure: Some(CRASH), .. })), "{reason:?}");
    assert_eq!(world.outcome(fixed), Outcome::Succeeded);
}

#[test]
fn undeploy_during_an_update_does_not_start_the_old_version() {
    let mut world = World::new();
    deploy(&mut world, vec![database("v1")]);
    world.begin(&project("shop", vec![database("v2")], vec![]), DeployKind::Deploy);
    while world.cluster.allocs.len() < 2 {
        assert!(world.decide() | world.work());
    }
    let down = world.begin_replacing(&project("shop", vec![], vec![]), DeployKind::Undeploy, true);
    world.settle("shop/db");
    assert_eq!(world.outcome(down), Outcome::Succeeded);
    assert_eq!(world.cluster.allocs.values().map(|alloc| alloc.is_live()).collect::<Vec<_>>(), [false; 2]);
}

#[test]
fn queued_deploy_keeps_a_service_as_the_deploy_before_it_has_left_it() {
    for (image, guessed, expected) in [("broken", "broken", "v1"), ("v2", "v1", "v2")] {
        let mut world = World::new();
        world.fails.push(("broken", Failure::Exited { code: 1 }));
        let shop = |web, api| {
            project("shop", vec![service("web", web, 1, &[]), service("api", api, 1, &[])], vec![])
        };
        world.begin(&shop("v1", "a1"), DeployKind::Deploy);
        world.settle("shop/web");

        world.begin(&shop(image, "a1"), DeployKind::Deploy);
        let change = ProjectChange {
            deploy: NewDeploy::new(DeployKind::Deploy, shop(guessed, "a2"), "test"),
            base_revision: None,
            kept: ["web".parse().unwrap()].into(),
            secrets: vec![],
            origin: None,
        };
        world.apply(Command::ApplyProject(Box::new(change))).unwrap();
        world.settle("shop/web");
        assert_eq!([world.images("shop/web"), world.images("shop/api")], [[expected], ["a2"]]);
    }
}

#[test]
fn rollback_returns_to_a_release_that_differs_only_in_a_route() {
    let mut world = World::new();
    let ids = [("v1", "a.test"), ("v2", "a.test"), ("v2", "b.test")].map(|(image, host)| {
        let routes = vec![Route::new(host, "/", 80.try_into().unwrap())];
        let web = ServiceSpec { routes, ..service("web", image, 1, &[]) };
        let id = world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        id
    });
    assert_eq!(world.cluster.projects.values().next().unwrap().rollback_target().unwrap().deploy, ids[1]);
}

#[test]
fn scheduled_task_gets_no_image_that_is_rolled_back_after_the_last_step() {
    let shop = |image| project("shop", vec![service("web", image, 1, &[])], vec![task("report", image)]);
    let mut world = World::new();
    world.begin(&shop("v1"), DeployKind::Deploy);
    world.settle("shop/web");

    for (is_cancelled, expected) in [(true, "v1"), (false, "v2")] {
        let id = world.begin(&shop("v2"), DeployKind::Deploy);
        while world.deploy(id).steps.values().any(|step| step.state != StepState::Done) {
            assert!(world.decide() | world.work());
        }
        if is_cancelled {
            world.apply(Command::CancelDeploy { deploy: id, outcome: Outcome::Cancelled }).unwrap();
        }
        world.settle("shop/web");
        let stored = world.cluster.projects.values().flat_map(|it| it.tasks.values()).next().unwrap();
        assert_eq!(stored.spec.container.image.repository, expected);
    }
}

#[test]
fn replaced_deploy_does_not_start_the_old_database_again() {
    let shop = |db: &str, web| {
        let mut web = service("web", web, 1, &["db"]);
        web.update.canary = 1;
        project("shop", vec![database(db), web], vec![])
    };
    let mut world = World::new();
    for (db, web) in [("d1", "w1"), ("d2", "w2")] {
        world.begin(&shop(db, web), DeployKind::Deploy);
        world.settle("shop/db");
    }

    world.begin_replacing(&shop("d2", "w3"), DeployKind::Deploy, true);
    assert_eq!(world.settle("shop/db"), 1);
    assert_eq!(world.images("shop/db"), ["d2"]);
}

#[test]
fn replacement_waits_for_a_starting_database_unless_it_returns_to_the_old_image() {
    for (name, next, expected) in [
        ("db", "d3", StepState::Done),
        ("postgres", "d3", StepState::Done),
        ("db", "d1", StepState::RolledBack),
    ] {
        let shop = |name: &str, image| {
            project("shop", vec![ServiceSpec { name: name.parse().unwrap(), ..database(image) }], vec![])
        };
        let mut world = World::new();
        deploy(&mut world, vec![database("d1")]);
        let replaced = world.begin(&shop(name, "d2"), DeployKind::Deploy);
        while !world.cluster.allocs.values().any(|alloc| alloc.status.phase == Phase::Starting) {
            assert!(world.decide() || world.work());
        }

        world.begin_replacing(&shop(name, next), DeployKind::Deploy, true);
        let workload = format!("shop/{name}");
        world.settle(&workload);
        assert_eq!(world.state(replaced, name), expected, "{name} {next}");
        assert_eq!(world.images(&workload), [next]);
    }
}

#[test]
fn rollback_returns_to_a_node_whose_label_was_renamed() {
    let in_zone = |image, zone: &str| {
        let place = vec![Place::Label { label: "zone".into(), is: zone.into() }];
        let mut web = ServiceSpec { place, ..service("web", image, 1, &[]) };
        web.update.order = UpdateOrder::StopFirst;
        project("shop", vec![web], vec![])
    };
    let mut world = World::new();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    for (image, zone) in [("v1", "a"), ("broken", "fra")] {
        world.label(1, &[("zone", zone)], &[]);
        world.begin(&in_zone(image, zone), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(world.images("shop/web"), ["v1"]);
    }
}

#[test]
fn service_that_fills_its_nodes_takes_a_fix_while_one_is_away() {
    for (order, machine) in
        [(UpdateOrder::StopFirst, Reachability::Unreachable), (UpdateOrder::StartFirst, Reachability::Up)]
    {
        let shop = |image| {
            let mut web = service("web", image, 3, &[]);
            web.update.order = order;
            match order {
                UpdateOrder::StopFirst => web.container.resources.memory = Bytes(600 << 20),
                UpdateOrder::StartFirst => web.place = vec![Place::MaxPerNode { replicas: 1 }],
            }
            project("shop", vec![web], vec![])
        };
        let mut world = three_nodes();
        world.begin(&shop("v1"), DeployKind::Deploy);
        world.settle("shop/web");
        world.down.insert(NodeId(3));
        world.unreached.insert(NodeId(3));
        world.probed.insert(NodeId(3), machine.into());
        world.settle("shop/web");
        world.pass(Timings::default().lost_replica_grace);
        world.settle("shop/web");

        let id = world.begin(&shop("v2"), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(world.deploy(id).outcome, Some(Outcome::Succeeded), "{order:?}");
    }
}

#[test]
fn route_stays_with_a_stateful_service_if_its_successor_fails() {
    let route = |path| Route::new("shop.test", path, 80.try_into().unwrap());
    let mut protected = route("/admin");
    protected.rules.allow_networks = vec!["10.0.0.0/8".parse().unwrap()];
    let paths = |world: &World| {
        let services = &world.cluster.projects.values().next().unwrap().services;
        Vec::from_iter(services.values().flat_map(|it| &it.spec.routes).map(|route| route.path.clone()))
    };

    for (kept, is_queued) in [(vec![route("/")], false), (vec![], false), (vec![route("/")], true)] {
        let mut world = World::new();
        world.fails.push(("broken", CRASH));
        let all = vec![route("/"), protected.clone(), route("/dropped")];
        deploy(&mut world, vec![ServiceSpec { routes: all, ..database("v1") }]);

        let taken = if kept.is_empty() { route("/") } else { protected.clone() };
        let successor = ServiceSpec { routes: vec![taken], ..service("front", "broken", 1, &["db"]) };
        let db = ServiceSpec { routes: kept.clone(), ..database("v2") };
        let target = project("shop", vec![db, successor], vec![]);
        world.begin(&target, DeployKind::Deploy);
        if is_queued {
            let change = ProjectChange {
                deploy: NewDeploy::new(DeployKind::Deploy, target, "test"),
                base_revision: None,
                kept: ["front".parse().unwrap()].into(),
                secrets: vec![],
                origin: None,
            };
            world.apply(Command::ApplyProject(Box::new(change))).unwrap();
        }
        world.settle("shop/db");

        assert_eq!(world.images("shop/db"), ["v2"]);
        let expected: &[&str] = if kept.is_empty() { &["/", "/admin", "/dropped"] } else { &["/", "/admin"] };
        assert_eq!(paths(&world), expected, "queued: {is_queued}");
    }
}

#[test]
fn database_that_is_starting_is_not_downgraded_for_a_deploy_with_its_version() {
    let shop = |db, web| project("shop", vec![database(db), service("web", web, 1, &["db"])], vec![]);
    let mut world = World::new();
    world.begin(&shop("d1", "w1"), DeployKind::Deploy);
    world.settle("shop/db");
    let first = world.begin(&shop("d2", "w2"), DeployKind::Deploy);
    while world.cluster.allocs.values().all(|alloc| alloc.deploy != first) {
        assert!(world.decide() || world.work());
    }

    world.begin_replacing(&shop("d2", "w3"), DeployKind::Deploy, true);
    world.settle("shop/db");
    assert_eq!(world.state(first, "db"), StepState::Done);
    assert_eq!(
        (world.images("shop/db"), world.images("shop/web")),
        (vec!["d2".to_owned()], vec!["w3".to_owned()])
    );
}

#[test]
fn stateful_service_keeps_its_indirect_new_dependencies() {
    let mut world = World::new();
    world.fails.push(("broken", CRASH));
    deploy(&mut world, vec![database("v1")]);
    let db = ServiceSpec { depends_on: vec!["api".parse().unwrap()], ..database("v2") };
    let others = [("api", "a1", &["cache"][..]), ("cache", "c1", &[]), ("web", "broken", &["db"])];
    let mut services = others.map(|(name, image, needed)| service(name, image, 1, needed)).to_vec();
    services.push(db);
    world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/db");
    assert_eq!(world.images("shop/cache"), ["c1"]);
}

#[test]
fn project_that_is_down_remembers_the_database_of_a_failed_deploy() {
    let shop = |db, web| project("shop", vec![database(db), service("web", web, 1, &["db"])], vec![]);
    let mut world = World::new();
    world.fails.push(("broken", CRASH));
    for (target, kind) in [
        (shop("d1", "w1"), DeployKind::Deploy),
        (shop("d2", "broken"), DeployKind::Deploy),
        (project("shop", vec![], vec![]), DeployKind::Undeploy),
    ] {
        world.begin(&target, kind);
        world.settle("shop/db");
    }
    assert_eq!(world.cluster.last_spec(&"shop".parse().unwrap()).as_ref(), Some(&*shop("d2", "w1")));
}

#[test]
fn renamed_database_keeps_its_old_name_until_a_deploy_succeeds() {
    let shop = |db: &str, web| {
        let services =
            vec![ServiceSpec { name: db.parse().unwrap(), ..database("d1") }, service("web", web, 1, &[db])];
        project("shop", services, vec![])
    };
    let mut world = World::new();
    world.fails.push(("broken", CRASH));
    world.begin(&shop("db", "w1"), DeployKind::Deploy);
    world.settle("shop/web");
    for (web, aliases) in [("broken", &["db"][..]), ("broken", &["db"]), ("w2", &[])] {
        world.begin(&shop("postgres", web), DeployKind::Deploy);
        world.settle("shop/web");
        let spec = world.cluster.projects.values().next().unwrap().spec();
        assert_eq!(spec.service(&"postgres".parse().unwrap()).unwrap().aliases, aliases, "{web}");
    }
}
