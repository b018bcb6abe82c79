//! Tests replicas that replace others outside a deploy.

use mill_fsm::backup::SavedBackup;
use mill_fsm::transfer::{TransferKind, TransferStep};
use mill_fsm::{Alloc, DataCommand};
use mill_model::availability::Availability;
use mill_model::spec::{Place, UpdateOrder};
use mill_model::{Ended, Incarnation, ProjectSpec, TaskSpec, Term, VolumeId};

use super::volumes::{mounting, three_nodes};
use super::*;
use crate::dispatch::{Inventory, Order};
use crate::leader::availability::{Layout, Obstacle};
use crate::leader::dependencies::RETURN_WAIT;
use crate::leader::session::Session;
use crate::leader::transfers::new_transfer;

fn deployed(services: Vec<ServiceSpec>) -> World {
    let mut world = three_nodes();
    world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    world.settle("shop/job");
    world
}

/// Returns a service's newest replica.
pub(super) fn replica(world: &World, service: &str) -> Arc<Alloc> {
    let own = world.cluster.allocs.values().filter(|it| it.workload.name.as_str() == service);
    Arc::clone(own.max_by_key(|it| (it.placed_at, it.is_live())).unwrap())
}

/// Lets a service's newest replica exit with 0.
pub(super) fn complete(world: &mut World, service: &str) {
    complete_with(world, service, None);
}

pub(super) fn complete_with(world: &mut World, service: &str, failure: Option<Failure>) {
    let alloc = replica(world, service);
    let end = Ended { incarnation: Incarnation(1), failure, at: world.now, code: Some(0), overdue: false };
    let revision = alloc.status.revision + 1;
    let status =
        AllocStatus { phase: Phase::Completed, revision, last_end: Some(end), ..alloc.status.clone() };
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![status] }).unwrap();
}

/// Returns true if a new session would order the start of a service's newest replica.
fn is_ordered(world: &World, service: &str) -> bool {
    let alloc = replica(world, service);
    let mut session = Session::open(alloc.node, Term(1), &Inventory::default());
    let orders = session.next(&world.cluster, &PrefetchPlan::new()).orders;
    orders.iter().any(|order| matches!(order, Order::Run { .. }) && order.alloc() == Some(&alloc.id))
}

fn job(image: &str, order: UpdateOrder) -> ServiceSpec {
    let mut spec = ServiceSpec { may_end: true, ..service("job", image, 1, &[]) };
    spec.update.order = order;
    spec
}

#[test]
fn completed_replica_leaves_its_node_without_running_again() {
    let drain = |node| Command::DrainNode { node, drains: true };
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut world = deployed(vec![job("job1", order)]);
        complete(&mut world, "job");
        for leave in [drain, Command::RemoveNode] {
            let old = replica(&world, "job");
            world.apply(leave(old.node)).unwrap();
            world.settle("shop/job");
            let new = replica(&world, "job");
            assert!(new.node != old.node && new.is_wanted() && !world.cluster.allocs[&old.id].is_live());
            assert!(new.status.phase == Phase::Completed && !is_ordered(&world, "job"), "{order:?}: {new:?}");
        }
    }
}

#[test]
fn completed_seed_does_not_run_again_on_restored_data_that_has_its_work() {
    let id: VolumeId = "shop/data".parse().unwrap();
    let (before, after) = (Duration::ZERO, Duration::from_secs(1));
    for (is_lost, saved, is_reset, expected) in [
        (false, after, false, Phase::Completed),
        (true, after, false, Phase::Completed),
        (true, before, false, Phase::Healthy),
        (true, after, true, Phase::Healthy),
    ] {
        let mut world = deployed(vec![ServiceSpec { may_end: true, ..mounting("job", &["data"], false) }]);
        complete(&mut world, "job");
        let old = replica(&world, "job");
        let begun_at = world.now.after(saved);
        let backup =
            SavedBackup { id: "ab".to_owned(), begun_at, bytes: Bytes(1), pause: None, interval_days: None };
        world
            .apply(DataCommand::ReportBackup { volume: Some(id.clone()), result: Ok(backup) }.into())
            .unwrap();
        world.now = world.now.after(after);
        let mut to = old.node;
        if is_lost {
            world.apply(Command::RemoveNode(old.node)).unwrap();
            world.settle("shop/job");
            to = *world.cluster.nodes.keys().next().unwrap();
        }

        if is_reset {
            world.apply(Command::ResetVolume(id.clone())).unwrap();
        } else {
            let group = (id.project.clone(), [(id.name.clone(), None)].into());
            let kind = TransferKind::Restore { backup: "ab".to_owned() };
            let restore = new_transfer(world.cluster.next_transfer(world.now), group, to, kind);
            world.apply(DataCommand::BeginTransfer(restore.clone()).into()).unwrap();
            world
                .apply(DataCommand::AdvanceTransfer(restore.id, TransferStep::Copied(Bytes(1))).into())
                .unwrap();
        }
        world.settle("shop/job");
        let new = replica(&world, "job");
        assert!(new.id != old.id && new.status.phase == expected, "{is_lost} {saved:?} {is_reset}: {new:?}");
    }
}

#[test]
fn completed_sidecar_runs_again_on_restored_data_only_if_it_may_set_the_network_up() {
    let id: VolumeId = "shop/data".parse().unwrap();
    for (cap_add, expected) in [(vec![], Phase::Completed), (vec!["NET_ADMIN".to_owned()], Phase::Healthy)] {
        let mut database = sidecars::owner("vpn", 1);
        database.container.volumes = mounting("vpn", &["data"], false).container.volumes;
        database.update.order = UpdateOrder::StopFirst;
        let mut seed = ServiceSpec { may_end: true, ..sidecars::sidecar("seed") };
        seed.container.options.cap_add = cap_add;
        let mut world = deployed(vec![database, seed]);
        complete(&mut world, "app");
        let old = replica(&world, "app");

        let group = (id.project.clone(), [(id.name.clone(), None)].into());
        let kind = TransferKind::Restore { backup: "ab".to_owned() };
        let restore = new_transfer(world.cluster.next_transfer(world.now), group, old.node, kind);
        world.apply(DataCommand::BeginTransfer(restore.clone()).into()).unwrap();
        world.apply(DataCommand::AdvanceTransfer(restore.id, TransferStep::Copied(Bytes(1))).into()).unwrap();
        world.settle("shop/vpn");
        let new = replica(&world, "app");
        assert!(new.id != old.id && new.status.phase == expected, "{new:?}");
        assert_eq!(new.network_of.as_ref(), world.healthy("shop/vpn").first());
    }
}

#[test]
fn service_that_has_crashed_for_good_runs_again_on_restored_data() {
    let id: VolumeId = "shop/data".parse().unwrap();
    let mut world = deployed(vec![ServiceSpec { may_end: true, ..mounting("job", &["data"], false) }]);
    complete_with(&mut world, "job", Some(Failure::Exited { code: 1 }));

    let group = (id.project, [(id.name, None)].into());
    let kind = TransferKind::Restore { backup: "ab".to_owned() };
    let restore =
        new_transfer(world.cluster.next_transfer(world.now), group, replica(&world, "job").node, kind);
    world.apply(DataCommand::BeginTransfer(restore.clone()).into()).unwrap();
    world.apply(DataCommand::AdvanceTransfer(restore.id, TransferStep::Copied(Bytes(1))).into()).unwrap();
    world.settle("shop/job");
    assert_eq!(replica(&world, "job").status.phase, Phase::Healthy);
}

#[test]
fn recovery_repeats_a_completed_service_only_if_no_backup_has_its_work() {
    let seed = mounting("job", &["data", "cache"], true);
    let migration = service("job", "job", 1, &[]);
    for (job, is_saved, is_kept) in
        [(&seed, true, true), (&migration, true, true), (&migration, false, false)]
    {
        let job = ServiceSpec { may_end: true, ..job.clone() };
        let mut world = deployed(vec![job, mounting("web", &["data", "cache"], true)]);
        let before = world.now;
        world.pass(Duration::from_secs(1));
        complete(&mut world, "job");
        world.pass(Duration::from_secs(1));
        let begun_at = if is_saved { world.now } else { before };
        let backup =
            SavedBackup { id: "ab".to_owned(), begun_at, bytes: Bytes(1), pause: None, interval_days: None };
        let volume = Some("shop/data".parse().unwrap());
        world.apply(DataCommand::ReportBackup { volume, result: Ok(backup) }.into()).unwrap();

        let old = replica(&world, "job");
        world.join(4, 1024, &[]);
        (1..=3).for_each(|node| _ = world.apply(Command::RemoveNode(NodeId(node))).unwrap());
        crate::backups::recovery::begin(&mut world.cluster, None);
        crate::backups::recovery::reopen_tasks(&mut world.cluster);
        world.apply(Command::ResetVolume("shop/cache".parse().unwrap())).unwrap();
        assert_eq!(world.cluster.allocs[&old.id].completion.is_some(), is_kept, "{is_saved}: {old:?}");
    }
}

#[test]
fn replica_that_a_reboot_has_ended_runs_again_only_with_high_availability() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        for (availability, phase) in [(None, Phase::Completed), (Some(Availability::High), Phase::Healthy)] {
            let mut world = deployed(vec![ServiceSpec { availability, ..job("job1", order) }]);
            complete_with(&mut world, "job", Some(Failure::NodeDown));
            world.settle("shop/job");
            assert_eq!(replica(&world, "job").status.phase, phase, "{order:?}");
        }
    }
}

#[test]
fn deploy_replaces_a_completed_replica_whose_node_is_down() {
    let mut world = deployed(vec![job("job1", UpdateOrder::StopFirst)]);
    complete(&mut world, "job");
    world.down.insert(replica(&world, "job").node);
    let id =
        world.begin(&project("shop", vec![job("job2", UpdateOrder::StopFirst)], vec![]), DeployKind::Deploy);
    world.settle("shop/job");
    assert_eq!((world.outcome(id), world.images("shop/job")), (Outcome::Succeeded, vec!["job2".to_owned()]));
}

#[test]
fn completed_job_frees_a_disposable_volume_and_sets_the_new_one_up() {
    let user =
        |name| ServiceSpec { disposable: vec!["/files".to_owned()], ..mounting(name, &["files"], true) };
    let mut world = deployed(vec![ServiceSpec { may_end: true, ..user("job") }, user("web")]);
    complete(&mut world, "job");
    let home = replica(&world, "web").node;
    world.down.insert(home);
    world.settle("shop/web");
    for service in ["job", "web"] {
        let new = replica(&world, service);
        assert!(new.node != home && new.status.phase == Phase::Healthy, "{new:?}");
    }
}

fn cache(replicas: u32) -> Arc<ProjectSpec> {
    let web =
        ServiceSpec { replicas, disposable: vec!["/files".to_owned()], ..mounting("web", &["files"], false) };
    project("shop", vec![web], vec![])
}

#[test]
fn disposable_volume_of_a_stopped_service_is_discarded_when_that_starts() {
    for is_removed in [false, true] {
        let mut world = deployed(cache(1).services.clone());
        let home = replica(&world, "web").node;
        world.begin(&cache(0), DeployKind::Deploy);
        world.settle("shop/web");
        world.down.insert(home);
        if is_removed {
            world.apply(Command::RemoveNode(home)).unwrap();
        }
        world.settle("shop/web");
        assert!(world.cluster.volumes.values().map(|it| it.node).eq([home]), "the node may return in time");

        world.begin(&cache(1), DeployKind::Deploy);
        world.settle("shop/web");
        assert_eq!(world.healthy("shop/web").len(), 1);
    }
}

#[test]
fn disposable_volume_is_discarded_if_its_node_fails_during_a_move() {
    let mut world = deployed(cache(1).services.clone());
    let home = replica(&world, "web").node;
    world.apply(Command::DrainNode { node: home, drains: true }).unwrap();
    world.decide();
    assert_eq!(world.cluster.active_transfers().count(), 1);

    world.down.insert(home);
    world.settle("shop/web");
    assert_eq!(world.healthy("shop/web").len(), 1);
    assert_ne!(replica(&world, "web").node, home);
}

#[test]
fn disposable_volume_that_a_task_fills_does_not_survive() {
    for read_only in [false, true] {
        let web = ServiceSpec { disposable: vec!["/files".to_owned()], ..mounting("web", &["files"], true) };
        let mut assets = task("assets", "a");
        assets.container.volumes.clone_from(&web.container.volumes);
        assets.container.volumes[0].read_only = read_only;
        let mut world = three_nodes();
        world.begin(&project("shop", vec![web], vec![assets]), DeployKind::Deploy);
        world.settle("shop/web");

        let voters = world.cluster.nodes.keys().copied().collect();
        let losses = Layout::new(&world.cluster, &world.down).losses(&voters);
        let is_set_up: Vec<bool> =
            losses.iter().map(|it| matches!(it.obstacle, Obstacle::SetUp { .. })).collect();
        assert_eq!(is_set_up, if read_only { vec![] } else { vec![true] }, "{losses:?}");
    }
}

#[test]
fn disposable_volume_that_a_task_mounts_beside_another_does_not_survive() {
    let web = ServiceSpec { disposable: vec!["/files".to_owned()], ..mounting("web", &["files"], true) };
    let mut dump = task("dump", "d");
    dump.container.volumes = mounting("dump", &["files", "dumps"], true).container.volumes;
    dump.container.volumes[0].read_only = true;
    let mut world = three_nodes();
    world.begin(&project("shop", vec![web], vec![dump]), DeployKind::Deploy);
    world.settle("shop/web");

    let voters = world.cluster.nodes.keys().copied().collect();
    let losses = Layout::new(&world.cluster, &world.down).losses(&voters);
    let obstacles: Vec<Obstacle> = losses.into_iter().map(|loss| loss.obstacle).collect();
    assert_eq!(obstacles, [Obstacle::KeptNeighbour("dumps".parse().unwrap())]);
}

#[test]
fn verdict_agrees_with_the_failover_of_a_disposable_volume_that_a_task_reads() {
    for is_pinned in [false, true] {
        let web = ServiceSpec { disposable: vec!["/files".to_owned()], ..mounting("web", &["files"], true) };
        let mut dump = task("dump", "d");
        dump.container.volumes.clone_from(&web.container.volumes);
        dump.container.volumes[0].read_only = true;
        dump.place.extend(is_pinned.then(|| Place::Node { name: "node-1".parse().unwrap() }));
        let mut world = three_nodes();
        world.begin(&project("shop", vec![web], vec![dump]), DeployKind::Deploy);
        world.settle("shop/web");

        let voters = world.cluster.nodes.keys().copied().collect();
        let survives = Layout::new(&world.cluster, &world.down).losses(&voters).is_empty();
        world.down.insert(replica(&world, "web").node);
        world.settle("shop/web");
        assert_eq!((survives, world.healthy("shop/web").is_empty()), (!is_pinned, is_pinned));
    }
}

#[test]
fn verdict_does_not_count_on_nodes_without_a_runtime() {
    let world = deployed(vec![service("job", "job", 1, &[])]);
    let all: DownNodes = world.cluster.nodes.keys().copied().collect();
    let others = &all - &[replica(&world, "job").node].into();

    let layout = Layout::new(&world.cluster, &world.down);
    assert_eq!(layout.losses(&all), []);
    let losses = layout.without_runtime(others).losses(&all);
    assert!(matches!(&losses[..], [loss] if matches!(loss.obstacle, Obstacle::NoNode(_))), "{losses:?}");
}

/// Deploys services on the first node, and lets that fail. `db` then starts, and stays unhealthy.
fn failed_together(services: Vec<ServiceSpec>, tasks: Vec<TaskSpec>) -> World {
    let mut world = World::new();
    world.begin(&project("shop", services, tasks), DeployKind::Deploy);
    world.settle("shop/db");
    world.join(2, 1024, &[]);
    world.down.insert(NodeId(1));
    while world.decide() {}
    world
}

fn report(world: &mut World, service: &str, phase: Phase, failures: u32) {
    let alloc = replica(world, service);
    let status = AllocStatus { phase, failures, revision: alloc.status.revision + 1, ..alloc.status.clone() };
    world.apply(Command::ReportAllocs { node: alloc.node, statuses: vec![status] }).unwrap();
    while world.decide() {}
}

fn started(world: &World) -> [bool; 3] {
    ["worker", "api", "web"].map(|service| is_ordered(world, service))
}

/// `worker` needs the start of `db`, `api` its health through a migration, and `web` needs `api`.
fn application() -> World {
    let worker =
        ServiceSpec { awaits_start: vec!["db".parse().unwrap()], ..service("worker", "w", 1, &["db"]) };
    let migrate = TaskSpec { depends_on: vec!["db".parse().unwrap()], ..task("migrate", "m") };
    let services =
        [service("db", "d", 1, &[]), service("api", "a", 1, &["migrate"]), service("web", "w", 1, &["api"])];
    failed_together(services.into_iter().chain([worker]).collect(), vec![migrate])
}

#[test]
fn replacements_start_in_the_order_of_a_deploy_and_fetch_their_images_meanwhile() {
    let mut world = application();
    assert!(is_ordered(&world, "db"));
    assert_eq!(started(&world), [false; 3]);
    assert!(world.decided().fetches[&NodeId(2)].keys().any(|image| image.repository == "a"));

    report(&mut world, "db", Phase::Running, 0);
    world.pass(RETURN_WAIT * 3);
    while world.decide() {}
    assert_eq!(started(&world), [true, false, false]);
    report(&mut world, "db", Phase::Healthy, 0);
    assert_eq!(started(&world), [true, true, false]);
    report(&mut world, "api", Phase::Healthy, 0);
    assert_eq!(started(&world), [true; 3]);
}

#[test]
fn replacement_starts_without_a_dependency_that_fails_or_never_becomes_healthy() {
    for (phase, failures, wait) in
        [(Phase::Waiting, 3, RETURN_WAIT), (Phase::Running, 0, defaults::UPDATE_DEADLINE)]
    {
        let mut world = application();
        report(&mut world, "db", phase, failures);
        world.pass(wait - Duration::from_secs(1));
        while world.decide() {}
        assert!(!is_ordered(&world, "api"), "{phase}");
        assert_eq!(world.decided().wake, Some(world.now.after(Duration::from_secs(1))));
        world.pass(Duration::from_secs(1));
        while world.decide() {}
        assert!(is_ordered(&world, "api"), "{phase}");
    }
}

#[test]
fn healthy_dependency_ends_a_restart_delay_once() {
    let mut world = application();
    report(&mut world, "db", Phase::Running, 0);
    let mut session = Session::open(NodeId(2), Term(1), &Inventory::default());
    let mut retries = |world: &World| {
        let orders = session.next(&world.cluster, &PrefetchPlan::new()).orders;
        orders.iter().filter(|order| matches!(order, Order::Retry { .. })).count()
    };
    assert_eq!(retries(&world), 0);
    report(&mut world, "worker", Phase::Waiting, 3);
    assert_eq!(retries(&world), 0);
    report(&mut world, "db", Phase::Healthy, 0);
    assert_eq!([retries(&world), retries(&world)], [1, 0]);
}
