//! Tests the events that cost a mirror its copy.

use super::*;

#[test]
fn secondary_without_its_image_is_no_copy_to_fail_over_to() {
    let mut world = in_sync();
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert!(mirror(&world).old_copy().is_some());

    let Mirror { id, pair, .. } = *mirror(&world);
    let sizes = [(ids()[1].name.clone(), Bytes(0))].into();
    let leave = MirrorRequest {
        id,
        node: NodeId(2),
        epoch: pair.epoch,
        phase: pair.phase,
        step: MirrorStep::Leave,
        sizes,
    };
    world.apply(MirrorCommand::Advance(leave).into()).unwrap();
    assert_eq!(mirror(&world).old_copy(), None);
}
