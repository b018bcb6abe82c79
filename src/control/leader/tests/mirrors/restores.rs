//! Tests that restored data waits for its new mirror.

use mill_model::RunAction;
use mill_model::spec::{MountAccess, NodeMount, Place};

use super::*;

/// Restores both volumes, and lets the copy to their new mirror begin.
fn restored() -> World {
    let mut world = in_sync();
    let restore = begin(&mut world, 1, TransferKind::Restore { backup: "ab".to_owned() }).unwrap();
    world.apply(DataCommand::AdvanceTransfer(restore, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);
    assert!(world.cluster.mirrors.is_empty());
    assert_eq!(kept_mirror_copies(&world), [2, 2]);

    for leftover in world.cluster.leftovers.clone() {
        world.apply(DataCommand::ForgetLeftover(leftover).into()).unwrap();
    }
    rest(&mut world);
    step(&mut world, 1, MirrorStep::ContinueAlone);
    step(&mut world, 2, MirrorStep::Ready);
    step(&mut world, 1, MirrorStep::Start);
    world
}

/// The database has failed over to the second node. A task that dumps it into a host path of the first has stayed behind.
fn apart_from_host_path() -> World {
    let database =
        ServiceSpec { availability: Some(Availability::High), ..mounting("a", &["data", "wal"], true) };
    let mut world = in_sync_with(vec![database.clone()]);

    let access = MountAccess::Granted { resolved: "/srv/dumps".to_owned() };
    let volume = Some("dumps".parse().unwrap());
    let mut dump = task("dump", "dump");
    dump.container.volumes.clone_from(&database.container.volumes);
    dump.container.options.mounts =
        vec![NodeMount { access, volume, ..NodeMount::new("/srv/dumps", "/dumps", false) }];
    dump.place = vec![Place::Node { name: "node-1".parse().unwrap() }];
    dump.on_deploy = Some(false);
    world.begin(&project("shop", vec![database], vec![dump]), DeployKind::Deploy);
    rest(&mut world);
    assert_eq!(world.cluster.tied_volumes(&ids()[0]).len(), 3);

    world.down.insert(NodeId(1));
    step(&mut world, 2, MirrorStep::Promote);
    world
}

fn awaited(world: &World) -> [bool; 2] {
    ids().map(|id| world.cluster.volumes[&id].awaits_mirror)
}

#[test]
fn restored_data_waits_for_its_mirror_as_long_as_the_copy_runs() {
    let mut world = restored();
    world.now = world.now.after(Duration::from_secs(3600));
    rest(&mut world);
    assert_eq!(awaited(&world), [true; 2]);
    assert!(!world.cluster.is_disposable(&ids()[0]), "unlike a new volume, it can't be created again");

    step(&mut world, 1, MirrorStep::InSync);
    assert_eq!(awaited(&world), [false; 2]);
}

#[test]
fn primary_that_returns_during_the_wait_gets_the_time_to_connect_again() {
    let mut world = restored();
    world.pass(Duration::from_secs(3600));
    world.session_ages.insert(NodeId(1), Duration::ZERO);
    step(&mut world, 1, MirrorStep::ContinueAlone);
    for (connected_for, is_awaited) in [(5, true), (60, false)] {
        world.session_ages.insert(NodeId(1), Duration::from_secs(connected_for));
        rest(&mut world);
        assert_eq!(awaited(&world), [is_awaited; 2]);
    }
}

#[test]
fn volume_is_restored_after_a_failover_has_left_a_host_path_behind() {
    let mut world = apart_from_host_path();
    let restore = begin(&mut world, 2, TransferKind::Restore { backup: "ab".to_owned() }).unwrap();
    world.apply(DataCommand::AdvanceTransfer(restore, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);

    let state = &world.cluster.transfers[&restore].state;
    assert!(matches!(state, TransferState::Done { .. }), "{state:?}");
}

#[test]
fn start_or_a_dead_secondary_ends_the_wait_of_restored_data() {
    let mut world = restored();
    let start = DeployKind::RunState { action: RunAction::Start, services: ["a".parse().unwrap()].into() };
    world.begin(&project("shop", vec![database(Availability::High)], vec![]), start);
    assert_eq!(awaited(&world), [false; 2]);

    let mut world = restored();
    world.down.insert(NodeId(2));
    rest(&mut world);
    assert_eq!(awaited(&world), [false; 2]);
}

#[test]
fn data_that_is_restored_after_the_loss_of_its_node_waits_for_a_mirror() {
    let mut world = restored();
    world.apply(Command::RemoveNode(NodeId(1))).unwrap();
    assert!(world.cluster.mirrors.is_empty());
    let restore = begin(&mut world, 3, TransferKind::Restore { backup: "ab".to_owned() }).unwrap();
    world.apply(DataCommand::AdvanceTransfer(restore, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);
    assert_eq!((world.cluster.volumes[&ids()[0]].node, awaited(&world)), (NodeId(3), [true; 2]));
}
