//! Tests which mounts the copy of a rehearsal gets, and which tasks it runs.

use mill_fsm::rehearsal::Cause;
use mill_model::spec::NodeMount;
use mill_model::{ProjectSpec, TaskSpec};

use super::volumes::three_nodes;
use super::*;
use crate::backups::History;
use crate::rehearsal::{Reach, Refusal, RehearsedDeploy, plan};

fn copy_of(world: &World, target: Arc<ProjectSpec>) -> Result<Arc<ProjectSpec>, Refusal> {
    let deploy = RehearsedDeploy { cause: Cause::Request, target, kind: DeployKind::Deploy, kept: [].into() };
    let planned = plan(&world.cluster, &History::new(&world.cluster, &[]), &DownNodes::new(), &deploy)?;
    Ok(planned.target.unwrap())
}

#[test]
fn copy_gets_volumes_for_saved_directories_and_only_harmless_paths_of_the_node() {
    let world = three_nodes();
    let uploads = NodeMount {
        volume: Some("uploads".parse().unwrap()),
        ..NodeMount::new("/srv/shop/uploads", "/u", false)
    };
    let outcome = |source: &str, read_only| {
        let mut web = service("web", "web", 1, &[]);
        web.container.options.mounts = vec![uploads.clone(), NodeMount::new(source, "/x", read_only)];
        match copy_of(&world, project("shop", vec![web], vec![])) {
            Ok(copy) => {
                let container = &copy.services[0].container;
                let paths = container.options.mounts.iter().map(|mount| mount.source.clone());
                Ok(container
                    .volumes
                    .iter()
                    .filter_map(|it| it.subpath.clone())
                    .chain(paths)
                    .collect::<Vec<_>>())
            }
            Err(Refusal::Unsealable(refused)) => Err(refused.reach),
            Err(other) => panic!("{other}"),
        }
    };
    assert_eq!(outcome("/srv/shop/nginx.conf", true), Ok(vec!["/srv/shop/nginx.conf".to_owned()]));
    assert_eq!(outcome("/srv/shop/uploads/avatars", false), Ok(vec!["avatars".to_owned()]));
    assert_eq!(outcome("/srv/shop/cache", false), Err(Reach::WritableMount("/srv/shop/cache".to_owned())));
    for shared in ["/var/run/docker.sock", "/run/postgresql", "/srv/db.sock", "/srv/shop", "/"] {
        assert_eq!(outcome(shared, true), Err(Reach::SharedMount(shared.to_owned())));
    }
}

#[test]
fn read_only_code_may_contain_a_saved_directory_that_the_copy_mounts_over() {
    let copy = |path: &str| {
        let uploads = NodeMount::new("/srv/shop/uploads", path, false);
        let mut web = service("web", "web", 1, &[]);
        web.container.options.mounts = vec![
            NodeMount::new("/srv/shop", "/app", true),
            NodeMount { volume: Some("uploads".parse().unwrap()), ..uploads },
        ];
        copy_of(&three_nodes(), project("shop", vec![web], vec![]))
    };
    assert!(copy("/app/uploads").is_ok());
    assert!(matches!(copy("/uploads"), Err(Refusal::Unsealable(_))));
}

#[test]
fn copy_has_no_schedule_and_no_task_that_only_a_user_starts() {
    let task = |name: &str, on_deploy| TaskSpec {
        schedule: Some("* * * * *".to_owned()),
        on_deploy: Some(on_deploy),
        ..TaskSpec::new(name.parse().unwrap(), "r.test/task:v1".parse().unwrap())
    };
    let copy =
        copy_of(&three_nodes(), project("shop", vec![], vec![task("mail", false), task("migrate", true)]))
            .unwrap();
    let tasks: Vec<_> = copy.tasks.iter().map(|it| (it.name.as_str(), it.schedule.is_some())).collect();
    assert_eq!(tasks, [("migrate", false)]);
}

#[test]
fn copy_runs_a_completed_service_only_if_the_deploy_changes_it() {
    let shop = |seed| {
        let seed = ServiceSpec { may_end: true, ..service("seed", seed, 1, &[]) };
        project("shop", vec![seed, service("web", "web", 1, &[])], vec![])
    };
    let mut world = three_nodes();
    world.begin(&shop("s1"), DeployKind::Deploy);
    world.settle("shop/web");
    replacements::complete(&mut world, "seed");

    let replicas = |seed| copy_of(&world, shop(seed)).unwrap().services[0].replicas;
    assert_eq!([replicas("s1"), replicas("s2")], [0, 1]);
}
