//! Tests directories of bind mounts as volumes: their records, their users, and the pins after a restore.

use mill_fsm::DataCommand;
use mill_fsm::backup::SavedBackup;
use mill_fsm::transfer::{TransferKind, TransferStep};
use mill_model::VolumeId;
use mill_model::spec::{MountAccess, NodeMount, Place, pinned_node};

use super::volumes::{deploy, three_nodes};
use super::*;
use crate::backups::{foreign_directory, foreign_writer, recovery, unsaved_mounts};
use crate::leader::transfers::{choose_node, due_moves, new_transfer, pass_over};

fn id() -> VolumeId {
    "shop/uploads".parse().unwrap()
}

fn with_mount(name: &str, source: &str, read_only: bool) -> ServiceSpec {
    let mut spec = service(name, "v1", 1, &[]);
    let access = MountAccess::Granted { resolved: source.to_owned() };
    spec.container.options.mounts = vec![NodeMount { access, ..NodeMount::new(source, "/data", read_only) }];
    spec.place = vec![Place::Node { name: "node-2".parse().unwrap() }];
    spec
}

/// `web` writes the directory, and `cdn` reads a part of it.
fn services(is_named: bool) -> Vec<ServiceSpec> {
    let mut web = with_mount("web", "/srv/uploads", false);
    web.container.options.mounts[0].volume = is_named.then(|| id().name);
    vec![with_mount("cdn", "/srv/uploads/public", true), web]
}

fn begin_restore(world: &mut World, to: NodeId) -> Result<mill_model::TransferId, mill_fsm::Rejected> {
    let group = (id().project, [(id().name, None)].into());
    let kind = TransferKind::Restore { backup: "ab".to_owned() };
    let transfer = new_transfer(world.cluster.next_transfer(world.now), group, to, kind);
    world.apply(DataCommand::BeginTransfer(transfer.clone()).into()).map(|_| transfer.id)
}

fn restore(world: &mut World, to: NodeId) {
    let transfer = begin_restore(world, to).unwrap();
    world.apply(DataCommand::AdvanceTransfer(transfer, TransferStep::Copied(Bytes(1))).into()).unwrap();
    world.settle("shop/web");
    assert!(!world.cluster.transfers[&transfer].is_active());
}

#[test]
fn naming_a_directory_restarts_nothing_and_a_restore_restarts_all_of_its_users() {
    let mut world = three_nodes();
    deploy(&mut world, services(false));
    let replicas = |world: &World| [world.healthy("shop/cdn"), world.healthy("shop/web")];
    let before = replicas(&world);
    deploy(&mut world, services(true));
    assert_eq!((replicas(&world), world.cluster.volumes[&id()].node), (before.clone(), NodeId(2)));
    let writes: Vec<bool> = world.cluster.data_users(&id()).map(|(_, may_write)| may_write).collect();
    assert_eq!(writes, [false, true]);
    restore(&mut world, NodeId(2));
    assert!(replicas(&world).iter().zip(&before).all(|(new, old)| new.len() == 1 && new != old));

    world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
    assert_eq!(due_moves(&world.cluster, &DownNodes::new(), world.now, &Timings::default()), []);
    world.apply(Command::DrainNode { node: NodeId(2), drains: false }).unwrap();
    deploy(&mut world, services(false));
    begin_restore(&mut world, NodeId(2)).unwrap_err();
}

#[test]
fn full_restore_takes_over_only_the_pins_of_workloads_without_data_on_the_node() {
    let mut world = three_nodes();
    let others = [with_mount("reader", "/etc/app", true), with_mount("writer", "/srv/other", false)];
    deploy(&mut world, services(true).into_iter().chain(others).collect());
    let unsaved: Vec<_> = unsaved_mounts(&world.cluster).into_iter().map(|(_, source)| source).collect();
    assert_eq!(unsaved, ["/srv/other"]);
    world.apply(Command::RemoveNode(NodeId(2))).unwrap();
    let moved = world.cluster.take_over_pins(&"node-1".parse().unwrap());
    assert_eq!(Vec::from_iter(moved.iter().map(ToString::to_string)), ["shop/reader"]);
    world.settle("shop/reader");
    assert_eq!(world.spread("shop/reader"), [(1, 1)].into());
}

#[test]
fn users_of_a_lost_directory_follow_its_restore_also_in_a_rollback() {
    let mut world = three_nodes();
    deploy(&mut world, services(true));
    world.apply(Command::RemoveNode(NodeId(2))).unwrap();
    world.settle("shop/web");
    let web = Workload { project: id().project, name: "web".parse().unwrap() };
    let refusal = explain(&world.cluster, &DownNodes::new(), &web).unwrap();
    assert_eq!(refusal.waits_for_volume().map(|(volume, ..)| volume), Some(&id().name));
    let group = (&id().project, &[(id().name, None)].into());
    let to =
        choose_node(&world.cluster, &DownNodes::new(), group, |node| pass_over(node != NodeId(3))).unwrap();
    restore(&mut world, to);
    for service in ["shop/cdn", "shop/web"] {
        let nodes: Vec<NodeId> =
            world.healthy(service).iter().map(|alloc| world.cluster.allocs[alloc].node).collect();
        assert_eq!(nodes, [NodeId(3)], "{service}");
    }
    let past = &world.cluster.projects[&id().project].history[0].target;
    assert!(past.services.iter().all(|spec| pinned_node(&spec.place).unwrap().as_str() == "node-3"));
}

#[test]
fn writer_of_another_project_is_found_and_its_reader_is_not() {
    let mut world = three_nodes();
    deploy(&mut world, services(true));
    let writer = Some("jobs/worker");
    for (path, read_only, expected) in
        [("/srv", true, None), ("/srv/uploads/queue", false, writer), ("/srv", false, writer)]
    {
        let worker = with_mount("worker", path, read_only);
        world.begin(&project("jobs", vec![worker], vec![]), DeployKind::Deploy);
        world.settle("jobs/worker");
        assert_eq!(foreign_writer(&world.cluster, &id()).map(|it| it.to_string()).as_deref(), expected);
    }
}

#[test]
fn directory_of_a_lost_node_does_not_replace_that_of_another_project_with_its_path() {
    let mut world = three_nodes();
    deploy(&mut world, services(true));
    let mut other = services(true).remove(1);
    other.place = vec![Place::Node { name: "node-3".parse().unwrap() }];
    world.begin(&project("crm", vec![other], vec![]), DeployKind::Deploy);
    world.settle("crm/web");

    let mut lost = world.cluster.clone();
    recovery::begin(&mut lost, None);
    assert!(lost.recovery.failures.keys().eq([&id()]) && lost.recovery.pending.len() == 1);

    world.apply(Command::RemoveNode(NodeId(2))).unwrap();
    begin_restore(&mut world, NodeId(3)).unwrap();
    assert_eq!(foreign_directory(&world.cluster, &id()).unwrap().to_string(), "crm/uploads");
    assert_eq!(foreign_writer(&world.cluster, &id()).unwrap().to_string(), "crm/web");
}

#[test]
fn recovery_restores_the_inner_directory_and_the_newer_backup_last() {
    for (path, saved_at, first) in [
        ("/srv/uploads", 1, "crm"),
        ("/srv/uploads", 3, "shop"),
        ("/srv", 3, "crm"),
        ("/srv/uploads/db", 1, "shop"),
    ] {
        let mut world = three_nodes();
        deploy(&mut world, services(true));
        let mut other = services(true).remove(1);
        other.container.options.mounts[0].source = path.to_owned();
        world.begin(&project("crm", vec![other], vec![]), DeployKind::Deploy);
        world.settle("crm/web");
        for (volume, at) in [(id(), 2), ("crm/uploads".parse().unwrap(), saved_at)] {
            let (id, begun_at) = ("ab".to_owned(), Timestamp(at));
            let last = SavedBackup { id, begun_at, bytes: Bytes(1), pause: None, interval_days: None };
            world.cluster.volumes[&volume].backups.last = Some(last);
        }

        let cluster = &mut world.cluster;
        recovery::begin(cluster, None);
        cluster.recovery.awaits_store = false;
        let next = recovery::next_volume(cluster).unwrap().clone();
        assert_eq!(next.project.as_str(), first, "{path} {saved_at}");
        cluster.recovery.pending.remove(&next);
        assert!(cluster.awaited_volume(&next.project).is_some());
    }
}
