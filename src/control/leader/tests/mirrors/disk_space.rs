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

#[test]
fn primary_whose_full_disk_starts_no_service_is_given_up() {
    for (detail, is_given_up) in [("no such mount", false), ("write: No space left on device", true)] {
        let mut world = in_sync();
        world.pass(Duration::from_secs(60));
        let user = world.cluster.volume_users(&ids()[0]).next().unwrap().0.status.clone();
        let ailment = Some(Failure::Runtime { detail: detail.to_owned() });
        let status = AllocStatus { phase: Phase::Waiting, revision: user.revision + 1, ailment, ..user };
        world.apply(Command::ReportAllocs { node: NodeId(1), statuses: vec![status] }).unwrap();
        rest(&mut world);
        assert_eq!(mirror(&world).is_primary_given_up, is_given_up, "{detail}");
    }
}
