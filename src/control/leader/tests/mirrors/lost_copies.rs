//! Tests the events that cost a mirror its copy.

use mill_fsm::level::MIRRORS;
use mill_fsm::mirror::MirrorPlan;
use mill_model::spec::Place;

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

#[test]
fn deploy_that_excludes_the_secondary_is_forecast_to_move_the_mirror() {
    let world = in_sync();
    for (node, is_displaced) in [("node-2", true), ("node-3", false)] {
        let place = vec![Place::NotNode { name: node.parse().unwrap() }];
        let target = project("shop", vec![ServiceSpec { place, ..database(Availability::High) }], vec![]);
        let steps = world.cluster.preview(&target, DeployKind::Deploy, &BTreeSet::new());
        let layout = Layout::new(&world.cluster, &world.down).after_deploy(&world.down, &target, &steps);
        assert_eq!(layout.displaced_user().is_some(), is_displaced, "{node}");
    }
}

#[test]
fn secondary_that_never_gets_ready_is_replaced() {
    for (is_ready, expected) in [(false, 3), (true, 2)] {
        let mut world = in_sync();
        step(&mut world, 1, MirrorStep::ContinueAlone);
        if is_ready {
            step(&mut world, 2, MirrorStep::Ready);
        }
        world.pass(Duration::from_secs(200));
        rest(&mut world);
        assert_eq!(mirror(&world).plan.secondary, Some(NodeId(expected)));
    }
}

#[test]
fn copy_of_a_node_that_missed_a_forced_recovery_is_set_aside() {
    for (absent, survivor, first_step) in [(1, 2, MirrorStep::Promote), (2, 1, MirrorStep::ContinueAlone)] {
        let mut world = in_sync();
        world.down.insert(NodeId(absent));
        world.cluster.note_absences_in_recovery(&|node| node == NodeId(absent));
        world.cluster = Cluster::from_snapshot(&world.cluster.to_snapshot()).unwrap();
        step(&mut world, survivor, first_step);
        assert_eq!(mirror(&world).old_copy(), None);

        world.pass(Duration::from_secs(200));
        rest(&mut world);
        sync(&mut world);
        assert_eq!(roles(&world), (survivor, Some(3)));
        assert_eq!(leftovers(&world), [(absent, LeftoverKind::Diverged); 2]);
    }
}

#[test]
fn outdated_copy_is_set_aside_only_if_it_may_have_taken_over_unseen() {
    for (absent, expected) in [(&[2][..], 0), (&[1, 2], 2)] {
        let mut world = in_sync();
        step(&mut world, 1, MirrorStep::ContinueAlone);
        world.cluster.note_absences_in_recovery(&|node| absent.contains(&node.0));
        let may_connect = world.apply(request(&world, 2, MirrorStep::Ready)).is_ok();
        assert_eq!(may_connect, expected == 0);

        step(&mut world, 1, MirrorStep::ContinueAlone);
        assert_eq!(leftovers(&world), vec![(2, LeftoverKind::Diverged); expected]);
    }
}

#[test]
fn third_node_sets_its_copy_aside_only_if_a_member_missed_the_recovery_too() {
    for (absent, expected) in [(&[3][..], 0), (&[1, 3], 2), (&[2, 3], 2)] {
        let mut world = in_sync();
        world.cluster.note_absences_in_recovery(&|node| absent.contains(&node.0));
        assert_eq!(leftovers(&world), vec![(3, LeftoverKind::Diverged); expected], "{absent:?}");
    }
}

#[test]
fn volume_of_an_absent_node_may_have_got_a_mirror_unseen() {
    for (absent, expected) in [(&[2][..], 0), (&[1, 2], 2)] {
        let mut world = in_sync();
        world.cluster.mirrors.clear();
        world.cluster.note_absences_in_recovery(&|node| absent.contains(&node.0));
        assert_eq!(leftovers(&world), vec![(2, LeftoverKind::Diverged); expected], "{absent:?}");
    }
}

#[test]
fn copy_that_was_to_be_removed_is_kept_if_its_node_missed_the_recovery() {
    for is_replaced in [false, true] {
        let mut world = in_sync();
        world.down.insert(NodeId(2));
        step(&mut world, 1, MirrorStep::ContinueAlone);
        world.pass(Duration::from_secs(200));
        rest(&mut world);
        if is_replaced {
            sync(&mut world);
        } else {
            step(&mut world, 1, MirrorStep::ContinueAlone);
            assert!(mirror(&world).former.is_some());
        }

        world.cluster.note_absences_in_recovery(&|node| node != NodeId(3));
        assert_eq!(leftovers(&world), [(2, LeftoverKind::Diverged); 2]);
        assert_eq!(mirror(&world).former, None);
    }
}

#[test]
fn absent_secondary_keeps_its_copy_of_a_volume_that_leaves_the_mirror() {
    let mut world = in_sync();
    world.cluster.note_absences_in_recovery(&|node| node == NodeId(2));
    let Mirror { id, pair, plan, .. } = mirror(&world).clone();
    let plan = MirrorPlan { volumes: [ids()[0].name.clone()].into(), ..plan };
    world.apply(MirrorCommand::Plan(id, plan).into()).unwrap();
    world.apply(MirrorCommand::Shrink { id, epoch: pair.epoch }.into()).unwrap();
    assert_eq!(leftovers(&world), [(2, LeftoverKind::Diverged)]);
}

/// Recovers a cluster in which a node still runs 0.4.
fn recovered_during_upgrade(absent: &[u64]) -> World {
    let mut world = in_sync();
    world.cluster.level = MIRRORS;
    world.cluster.note_absences_in_recovery(&|node| absent.contains(&node.0));
    assert!(mirror(&world).absent_in_recovery.is_empty(), "0.4 would drop the marks");

    // A daemon that has just started counts no node as down.
    rest(&mut world);
    world.down.extend(absent.iter().copied().map(NodeId));
    world
}

#[test]
fn absent_secondary_never_deletes_its_copy_after_a_recovery_during_an_upgrade() {
    for absent in [&[2][..], &[1, 2]] {
        let mut world = recovered_during_upgrade(absent);
        world.down.remove(&NodeId(1));
        step(&mut world, 1, MirrorStep::ContinueAlone);
        world.pass(Duration::from_secs(200));
        rest(&mut world);
        sync(&mut world);
        assert_eq!(roles(&world), (1, Some(3)), "{absent:?}");
        assert_eq!(leftovers(&world), [(2, LeftoverKind::Diverged); 2], "{absent:?}");
    }
}

#[test]
fn node_is_no_secondary_during_an_upgrade_until_it_has_set_its_copy_aside() {
    let mut world = recovered_during_upgrade(&[2, 3]);
    assert_eq!(mirror(&world).plan.secondary, None);

    world.down.remove(&NodeId(2));
    for leftover in world.cluster.leftovers.clone().into_iter().filter(|it| it.node == NodeId(2)) {
        world.apply(DataCommand::ForgetLeftover(leftover).into()).unwrap();
    }
    rest(&mut world);
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(2)));
}

#[test]
fn only_a_failover_replaces_an_absent_primary_after_a_recovery_during_an_upgrade() {
    let mut world = recovered_during_upgrade(&[1]);
    let takeover = request(&world, 2, MirrorStep::Promote);
    assert_eq!(world.apply(takeover).map(drop), Err(DataRefusal::Overtaken.into()));

    step(&mut world, 2, MirrorStep::Leave);
    begin(&mut world, 2, TransferKind::Failover { from: NodeId(1) }).unwrap();
    assert_eq!(roles(&world).0, 2);
    assert_eq!(leftovers(&world), [(1, LeftoverKind::Diverged); 2]);
}
