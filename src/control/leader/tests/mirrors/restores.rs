//! Tests that restored data waits for its new mirror.

use mill_model::RunAction;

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
