//! Tests the expiry of previews, and purges.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::Rejected;
use mill_fsm::certificate::{FinishedOrder, OrderFailure};
use mill_fsm::image::NewImage;
use mill_fsm::purge::ProjectData;
use mill_model::ProjectSpec;
use mill_model::compose::{Preview, ProjectOrigin};
use mill_model::limits::PREVIEWS_PER_NODE_MAX;
use mill_model::route::Route;
use mill_model::{Issuer, ProjectName};

use super::volumes::mounting;
use super::*;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

fn preview() -> ProjectName {
    "shop-pr-1".parse().unwrap()
}

/// Deploys a project with a volume, a secret, an image and an order for a certificate.
fn deploy(world: &mut World, name: &str) {
    let host = format!("{name}.test");
    let mut web = mounting("web", &["data"], false);
    web.routes = vec![Route::new(&host, "/", 80.try_into().unwrap())];
    world.begin(&project(name, vec![web], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    let secret = format!("{name}/password").parse().unwrap();
    world.apply(Command::SetSecret { secret, sealed: vec![1], by: String::new() }).unwrap();
    let image = NewImage {
        id: format!("mill.local/{name}/web@sha256:{:064}", 1).parse().unwrap(),
        tag: "latest".to_owned(),
        source: None,
        bytes: Bytes(9),
        node: NodeId(1),
        by: String::new(),
    };
    world.apply(Command::AddImage(image)).unwrap();
    let result = Err(OrderFailure { reason: "refused".to_owned(), attempts: 1, retry_at: world.now });
    let directory = Issuer::LETS_ENCRYPT.to_owned();
    world.apply(Command::FinishOrder(FinishedOrder { host, directory, result })).unwrap();
}

fn renew(world: &mut World) {
    let expiring = Preview { expires_at: Some(world.now.after(WEEK)), ..Preview::default() };
    let origin = ProjectOrigin { preview: Some(expiring), ..ProjectOrigin::default() };
    world.apply(Command::SetOrigin(preview(), origin)).unwrap();
}

fn with_preview() -> World {
    let mut world = World::new();
    deploy(&mut world, "shop");
    deploy(&mut world, "shop-pr-1");
    renew(&mut world);
    world
}

fn counts(world: &World, project: &str) -> [usize; 4] {
    let ProjectData { volumes, secrets, images, certificates } =
        world.cluster.project_data(&project.parse().unwrap());
    [volumes.len(), secrets.len(), images.len(), certificates.len()]
}

fn assert_only_production_is_left(world: &World) {
    assert_eq!((counts(world, "shop-pr-1"), counts(world, "shop")), ([0; 4], [1; 4]));
    assert_eq!(Vec::from_iter(world.cluster.certificates.hosts.keys()), ["shop.test"]);
    assert!(world.cluster.images.keys().map(|id| id.repository.project.as_str()).eq(["shop"]));
    assert!(!world.cluster.projects.contains_key(&preview()) && world.cluster.origins.is_empty());
    assert_eq!(world.healthy("shop/web").len(), 1);
}

#[test]
fn expired_preview_is_stopped_and_purged_with_its_waiting_task() {
    let mut world = with_preview();
    let mut too_large = task("job", "job");
    too_large.container.resources.cpu = mill_model::Millicores(900_000);
    for (id, project) in [("job-aaaa", preview()), ("job-bbbb", "shop".parse().unwrap())] {
        let (id, spec) = (id.parse().unwrap(), Arc::new(too_large.clone()));
        world.apply(Command::SpawnTask { id, project, spec, by: String::new() }).unwrap();
    }
    assert_eq!((counts(&world, "shop-pr-1"), world.decided().wake), ([1; 4], Some(world.now.after(WEEK))));
    world.pass(WEEK);
    world.settle("shop/web");
    assert_only_production_is_left(&world);
    assert!(world.cluster.waiting_spawns().map(|spawn| spawn.id.to_string()).eq(["job-bbbb"]));
}

#[test]
fn expiry_keeps_an_image_that_another_project_runs() {
    let mut world = with_preview();
    let mut web = service("web", "web", 1, &[]);
    web.container.image = format!("mill.local/shop-pr-1/web@sha256:{:064}", 1).parse().unwrap();
    world.begin(&project("blog", vec![web], vec![]), DeployKind::Deploy);
    world.settle("blog/web");
    world.pass(WEEK);
    world.settle("shop/web");
    assert!(!world.cluster.projects.contains_key(&preview()));
    assert_eq!(world.cluster.images.len(), 2);
}

#[test]
fn expiry_keeps_a_volume_that_existed_before_and_the_secrets() {
    let mut world = with_preview();
    let mut origin = world.cluster.origins[&preview()].clone();
    origin.preview.as_mut().unwrap().kept_volumes = ["data".parse().unwrap()].into();
    world.apply(Command::SetOrigin(preview(), origin)).unwrap();
    world.pass(WEEK);
    world.settle("shop/web");
    assert_eq!(counts(&world, "shop-pr-1"), [1, 1, 0, 0]);
    assert!(!world.cluster.projects.contains_key(&preview()) && world.cluster.origins.is_empty());
}

#[test]
fn preview_that_was_stopped_and_forgotten_still_expires() {
    let mut world = with_preview();
    world.begin(&project("shop-pr-1", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/web");
    let volume: mill_model::VolumeId = "shop-pr-1/data".parse().unwrap();
    world.apply(Command::DeleteVolume(volume.clone())).unwrap();
    world.apply(Command::ForgetVolume(volume)).unwrap();
    world.pass(WEEK / 2);
    world.settle("shop/web");
    assert_eq!((world.cluster.projects.len(), counts(&world, "shop-pr-1")), (1, [0, 1, 1, 0]));
    world.pass(WEEK / 2);
    world.settle("shop/web");
    assert_only_production_is_left(&world);
}

#[test]
fn deploy_saves_a_preview_whose_removal_was_already_decided() {
    let mut world = with_preview();
    world.pass(WEEK);
    assert_eq!(world.decided().commands, [Command::ExpireProject(preview())]);
    world.begin(&project("shop-pr-1", vec![mounting("web", &["data"], false)], vec![]), DeployKind::Deploy);
    world.apply(Command::ExpireProject(preview())).unwrap();
    renew(&mut world);
    world.settle("shop/web");
    assert_eq!((world.healthy("shop-pr-1/web").len(), counts(&world, "shop-pr-1")[0]), (1, 1));
}

#[test]
fn project_is_purged_only_when_its_containers_have_ended() {
    let mut world = with_preview();
    let purge = |world: &mut World| {
        world.apply(Command::PurgeProject { project: preview(), by: String::new(), keeps_secrets: false })
    };
    assert_eq!(purge(&mut world), Err(Rejected::ProjectInUse(preview())));
    world.begin(&project("shop-pr-1", vec![], vec![]), DeployKind::Undeploy);
    while world.decide() {}
    assert_eq!(
        (purge(&mut world), counts(&world, "shop-pr-1")),
        (Err(Rejected::ProjectInUse(preview())), [1; 4])
    );
    world.settle("shop/web");
    for _ in 0..2 {
        purge(&mut world).unwrap();
        assert_only_production_is_left(&world);
    }
}

fn one_service(name: &str, memory: Bytes, replicas: u32, is_preview: bool) -> Arc<ProjectSpec> {
    let mut web = service("web", "web:1", replicas, &[]);
    web.container.resources.memory = memory;
    web.container.options.preview = is_preview;
    project(name, vec![web], vec![])
}

#[test]
fn previews_spread_over_the_nodes_and_leave_all_capacity_to_production() {
    let mut world = World::new();
    let whole = world.cluster.nodes[&NodeId(1)].facts.capacity.memory;
    world.join(2, whole.0 >> 20, &[]);
    for name in ["shop-pr-1", "shop-pr-2"] {
        world.begin(&one_service(name, whole, 1, true), DeployKind::Deploy);
    }
    world.settle("shop/web");
    assert_eq!([1, 2].map(|node| world.cluster.previews_on(NodeId(node))), [1, 1]);

    world.begin(&one_service("shop", whole, 2, false), DeployKind::Deploy);
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web").len(), 2);
}

#[test]
fn node_runs_a_limited_number_of_previews() {
    let mut world = World::new();
    world.begin(
        &one_service("shop-pr-1", Bytes(8 << 20), PREVIEWS_PER_NODE_MAX + 1, true),
        DeployKind::Deploy,
    );
    world.settle("shop/web");
    assert_eq!(world.cluster.previews_on(NodeId(1)), PREVIEWS_PER_NODE_MAX);
}
