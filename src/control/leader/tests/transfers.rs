//! Tests the moves of volumes off drained nodes, and the pauses of transfers.

use std::time::Duration;

use mill_fsm::timeline::Observation;
use mill_fsm::transfer::{Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::{DataCommand, DataRefusal, Rejected};
use mill_model::VolumeId;
use mill_model::spec::Place;

use super::super::mirrors::REPLACE_AFTER;
use super::super::transfers::{due_moves, group_of, new_transfer};
use super::volumes::{deploy, mounting, three_nodes};
use super::*;
use crate::prefetch::PrefetchState;

fn id() -> VolumeId {
    "shop/x".parse().unwrap()
}

/// `a` and `b` run on the first node, which is drained. They share `x`, and `a` has `y` too.
fn drained() -> World {
    let mut world = three_nodes();
    deploy(&mut world, vec![mounting("a", &["x", "y"], true), mounting("b", &["x"], true)]);
    world.apply(Command::DrainNode { node: NodeId(1), drains: true }).unwrap();
    rest(&mut world);
    world
}

fn rest(world: &mut World) {
    while world.decide() | world.work() {}
}

fn active(world: &World) -> Transfer {
    world.cluster.transfer_of(&id()).unwrap().clone()
}

fn step(world: &mut World, step: TransferStep) -> Result<(), Rejected> {
    world.apply(DataCommand::AdvanceTransfer(active(world).id, step).into()).map(drop)
}

fn pause(world: &mut World) -> TransferStep {
    step(world, TransferStep::Copied(Bytes(1))).unwrap();
    rest(world);
    let TransferState::Paused { at } = active(world).state else { panic!("{:?}", active(world)) };
    TransferStep::Complete { paused_at: Some(at), bytes: Bytes(1) }
}

fn nodes(world: &World) -> Vec<u64> {
    ["shop/a", "shop/b"].iter().flat_map(|name| world.spread(name).into_keys()).collect()
}

#[test]
fn drain_moves_tied_volumes_as_one_and_stops_their_users_only_for_the_end() {
    let mut world = drained();
    let begun = active(&world);
    assert_eq!((begun.volumes.len(), begun.to, nodes(&world)), (2, NodeId(2), vec![1, 1]));
    let (old, complete) = (world.cluster.volumes[&id()].stamp(), pause(&mut world));
    assert_eq!(nodes(&world), [0; 0]);
    step(&mut world, complete).unwrap();
    rest(&mut world);
    assert_eq!(nodes(&world), [2, 2]);
    assert_eq!(world.cluster.volumes[&id()].stamp(), Some(begun.id.stamp()));
    assert!(world.cluster.leftovers.iter().map(|it| (it.node, it.stamp)).eq([(NodeId(1), old); 2]));
}

#[test]
fn users_run_on_their_old_node_again_if_the_new_one_goes_down_and_its_last_pass_counts_no_more() {
    let mut world = drained();
    let complete = pause(&mut world);
    world.down.insert(NodeId(2));
    rest(&mut world);
    assert_eq!((active(&world).state, nodes(&world)), (TransferState::Copying, vec![1, 1]));
    world.down.clear();
    world.pass(Duration::from_secs(1));
    let later = pause(&mut world);
    assert_eq!(step(&mut world, complete), Err(DataRefusal::Overtaken.into()));
    step(&mut world, later).unwrap();
}

#[test]
fn users_are_not_stopped_before_the_new_node_has_their_images() {
    let mut world = three_nodes();
    deploy(&mut world, vec![mounting("a", &["x"], false)]);
    world.fetched = vec![("a", PrefetchState::UnderWay)];
    world.apply(Command::DrainNode { node: NodeId(1), drains: true }).unwrap();
    rest(&mut world);
    step(&mut world, TransferStep::Copied(Bytes(1))).unwrap();
    rest(&mut world);
    assert_eq!((active(&world).state, nodes(&world)), (TransferState::Copied, vec![1]));
}

#[test]
fn drain_tries_the_next_node_after_a_failure_and_ends_its_moves_with_itself() {
    let mut world = drained();
    step(&mut world, TransferStep::Fail("no room".to_owned())).unwrap();
    rest(&mut world);
    assert_eq!(active(&world).to, NodeId(3));
    world.apply(Command::DrainNode { node: NodeId(1), drains: false }).unwrap();
    rest(&mut world);
    assert_eq!(
        (world.cluster.active_transfers().count(), world.cluster.leftovers.len(), nodes(&world)),
        (0, 4, vec![1, 1])
    );
}

#[test]
fn drain_chooses_another_node_when_the_new_one_stays_down() {
    let mut world = drained();
    world.down.insert(NodeId(2));
    let down = Observation::NodeDown { node: NodeId(2), since: world.now, projects: BTreeMap::new() };
    world.apply(Command::Observe(down)).unwrap();
    for (time, to) in [(REPLACE_AFTER / 2, 2), (REPLACE_AFTER / 2, 3)] {
        world.pass(time);
        rest(&mut world);
        assert_eq!(active(&world).to, NodeId(to));
    }
}

#[test]
fn volume_whose_user_belongs_on_its_node_stays_and_says_why() {
    let mut world = three_nodes();
    let place = vec![Place::Node { name: "node-3".parse().unwrap() }];
    deploy(&mut world, vec![ServiceSpec { place, ..mounting("a", &["x"], false) }]);
    world.apply(Command::DrainNode { node: NodeId(3), drains: true }).unwrap();
    rest(&mut world);
    let reasons =
        due_moves(&world.cluster, &world.down, world.now, &Timings::default()).remove(0).to.unwrap_err();
    assert!(reasons.starts_with("node-1: can't run a: it belongs on node-3; node-2"), "{reasons}");
    assert_eq!(nodes(&world), [3]);
}

#[test]
fn restore_for_a_lost_node_fails_if_the_machine_returns_with_the_data() {
    let mut world = drained();
    world.apply(Command::RemoveNode(NodeId(1))).unwrap();
    assert_eq!(world.cluster.active_transfers().count(), 0);
    let (group, kind) =
        ((id().project, [(id().name, None)].into()), TransferKind::Restore { backup: "ab".to_owned() });
    let restore = new_transfer(world.cluster.next_transfer(world.now), group, NodeId(2), kind);
    world.apply(DataCommand::BeginTransfer(restore.clone()).into()).unwrap();
    assert_eq!(world.apply(Command::ResetVolume(id())), Err(DataRefusal::InTransfer(id()).into()));
    world.apply(Command::AdoptVolume { id: id(), node: NodeId(3) }).unwrap();
    assert!(matches!(world.cluster.transfers[&restore.id].state, TransferState::Failed { .. }));
}

#[test]
fn rollback_starts_the_earlier_version_where_the_failed_deploy_has_taken_the_volume() {
    let on = |node: &str, image: &str| {
        let mut spec = mounting("a", &["x"], false);
        spec.container.image = service("a", image, 1, &[]).container.image;
        spec.place = vec![Place::Node { name: node.parse().unwrap() }];
        spec
    };
    let mut world = three_nodes();
    deploy(&mut world, vec![on("node-1", "old")]);
    world.fails.push(("new", Failure::Exited { code: 1 }));
    let failing = world.begin(&project("shop", vec![on("node-2", "new")], vec![]), DeployKind::Deploy);
    rest(&mut world);

    let group = (id().project, group_of(&world.cluster, &id()));
    let kind = TransferKind::Move { from: NodeId(1), is_for_drain: false };
    let transfer = new_transfer(world.cluster.next_transfer(world.cluster.time), group, NodeId(2), kind);
    world.apply(DataCommand::BeginTransfer(transfer).into()).unwrap();
    let complete = pause(&mut world);
    step(&mut world, complete).unwrap();
    world.settle("shop/a");
    assert_eq!(world.outcome(failing), Outcome::Failed);
    assert_eq!((world.spread("shop/a"), world.images("shop/a")), ([(2, 1)].into(), vec!["old".to_owned()]));
}
