//! Tests views that need a cluster's state or a whole spec.

use mill_api::deploys::ServiceOutcome;
use mill_api::plan::FieldChange;
use mill_fsm::DeployKind;
use mill_model::spec::{EnvVar, UpdateOrder, defaults};
use mill_model::{Failure, Phase, ServiceSpec, Template};
use mill_views::deploys::deploy;
use mill_views::fields::of_service;

use super::world::{World, project, service, workload};

#[test]
fn deploy_whose_time_ran_out_says_what_its_replicas_suffered_from() {
    let mut world = World::new();
    let target = project("shop", vec![service("web", "v1", 1)], vec![]);
    let id = world.begin(&target, DeployKind::Deploy);
    while world
        .allocs(&workload("shop/web"))
        .first()
        .is_none_or(|alloc| alloc.status.phase != Phase::Starting)
    {
        world.step();
    }
    let alloc = world.allocs(&workload("shop/web"))[0].id.clone();
    world.report(&alloc, |status| {
        status.phase = Phase::Running;
        status.ailment = Some(Failure::Unhealthy { last: "port 80 refuses".to_owned() });
    });
    world.now = world.now.after(defaults::UPDATE_DEADLINE);
    world.settle();
    let shown = deploy(&world.cluster, &world.cluster.deploys[&id]);
    let ServiceOutcome::RolledBack { reason } = &shown.services[0].outcome else { panic!("{shown:?}") };
    assert!(reason.starts_with("not done after"), "{reason}");
    assert!(reason.ends_with(&format!("({alloc}: unhealthy: port 80 refuses)")), "{reason}");
}

#[test]
fn what_differs_is_named_as_the_config_names_it() {
    let from = service("web", "web:v1", 2);
    let mut to = from.clone();
    to.container.image = "web:v2".parse().unwrap();
    to.container.env.push(EnvVar { name: "A".into(), value: Template::text("1") });
    to.container.command = Some(vec![Template::text("a b"), Template::text("c")]);
    to.container.options.user = Some("app".into());
    to.replicas = 3;
    to.update.order = UpdateOrder::StopFirst;
    let said = |from: &ServiceSpec, to: &ServiceSpec| -> Vec<String> {
        let line = |change: &FieldChange| {
            let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".into());
            format!("{}: {} → {}", change.field, value(&change.from), value(&change.to))
        };
        of_service(from, to).iter().map(line).collect()
    };
    assert_eq!(
        said(&from, &to),
        [
            "image: docker.io/library/web:v1 → docker.io/library/web:v2",
            r#"command: - → "a b" "c""#,
            "env A: - → 1",
            "user: - → app",
            "replicas: 2 → 3",
            "update order: start-first → stop-first",
        ]
    );
    assert_eq!(said(&to, &from).len(), 6);
    assert!(said(&to, &from).contains(&"env A: 1 → -".to_owned()));
    assert_eq!(said(&from, &from), [""; 0]);
}
