//! Tests that no mirror moves to a node that lacks the disk space.

use super::*;

fn report_room(world: &mut World, node: u64, room: Bytes) {
    world.apply(MirrorCommand::ReportRoom(NodeId(node), Some(room)).into()).unwrap();
    rest(world);
}

#[test]
fn drained_secondary_stays_until_another_node_has_the_space_for_all_volumes() {
    let mut world = in_sync();
    report_room(&mut world, 2, Bytes(0));
    report_room(&mut world, 3, MIRROR_SIZE_MIN);
    world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
    rest(&mut world);
    assert!(mirror(&world).is_settled());

    report_room(&mut world, 3, Bytes(2 * MIRROR_SIZE_MIN.0));
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(3)));
}

#[test]
fn move_to_a_full_node_leaves_the_mirror_in_sync() {
    let mut world = in_sync();
    report_room(&mut world, 3, Bytes(0));
    begin(&mut world, 3, TransferKind::Move { from: NodeId(1), is_for_drain: false }).unwrap();
    rest(&mut world);
    assert!(mirror(&world).is_settled());
}
