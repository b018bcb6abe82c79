//! Tests the placement of standby copies, and the transfers that use them.

use std::time::Duration;

use mill_fsm::standby::{Standby, StandbyStep};
use mill_fsm::transfer::{LeftoverKind, TransferKind, TransferState, TransferStep};
use mill_fsm::{DataCommand, DataRefusal, Rejected};
use mill_model::spec::{Place, StandbyPolicy};
use mill_model::{Bytes, ServiceSpec, TransferId, VolumeId};

use super::super::transfers::{group_of, new_transfer};
use super::volumes::{deploy, mounting, three_nodes};
use super::*;

const EVERY: Duration = Duration::from_secs(300);
const FAILOVER: TransferKind = TransferKind::Failover { from: NodeId(1) };

fn ids() -> [VolumeId; 2] {
    ["shop/data", "shop/wal"].map(|id| id.parse().unwrap())
}

fn database(node: Option<&str>) -> ServiceSpec {
    let policy = StandbyPolicy {
        volume: ids()[0].name.clone(),
        every: EVERY,
        node: node.map(|it| it.parse().unwrap()),
    };
    ServiceSpec { standbys: vec![policy], ..mounting("a", &["data", "wal"], false) }
}

fn rest(world: &mut World) {
    while world.decide() | world.work() {}
}

fn standby(world: &World) -> Standby {
    let [data, wal] = ids().map(|id| world.cluster.standby(&id).unwrap().clone());
    assert_eq!(data, wal);
    data
}

fn commit(world: &World) -> Command {
    let Standby { stamp, serial, .. } = standby(world);
    DataCommand::Standby(
        ids().into(),
        StandbyStep::Commit { stamp, serial, age: Duration::ZERO, final_for: None },
    )
    .into()
}

/// The database runs on the first node, and has a synced copy on the second.
fn synced() -> World {
    let mut world = three_nodes();
    deploy(&mut world, vec![database(None)]);
    rest(&mut world);
    world.apply(commit(&world)).unwrap();
    assert_eq!(standby(&world).node, NodeId(2));
    world
}

fn begin(world: &mut World, to: u64, kind: TransferKind) -> Result<TransferId, Rejected> {
    let [id, _] = ids();
    let group = (id.project.clone(), group_of(&world.cluster, &id));
    let transfer = new_transfer(world.cluster.next_transfer(world.cluster.time), group, NodeId(to), kind);
    world.apply(DataCommand::BeginTransfer(transfer.clone()).into()).map(|_| transfer.id)
}

fn leftovers(world: &World) -> Vec<(u64, LeftoverKind)> {
    world.cluster.leftovers.iter().map(|it| (it.node.0, it.kind)).collect()
}

#[test]
fn copy_follows_the_config_and_changing_that_restarts_nothing() {
    let mut world = synced();
    let replicas: Vec<_> = world.cluster.allocs.keys().cloned().collect();
    deploy(&mut world, vec![database(Some("node-3"))]);
    rest(&mut world);
    assert_eq!((standby(&world).node, standby(&world).synced), (NodeId(3), None));
    assert_eq!(leftovers(&world), [(2, LeftoverKind::Standby); 2]);
    deploy(&mut world, vec![ServiceSpec { standbys: vec![], ..database(None) }]);
    rest(&mut world);
    assert!(ids().iter().all(|id| world.cluster.standby(id).is_none()));
    assert!(world.cluster.allocs.keys().eq(&replicas));
}

#[test]
fn copy_outlives_its_project() {
    let mut world = synced();
    let before = standby(&world);
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    rest(&mut world);
    assert_eq!((world.spread("shop/a").len(), standby(&world)), (0, before));
}

#[test]
fn copy_leaves_a_node_that_stays_down_but_only_while_its_volume_is_available() {
    let mut world = synced();
    let after = |world: &mut World, step: Option<StandbyStep>| {
        if let Some(step) = step {
            world.apply(DataCommand::Standby(ids().into(), step).into()).unwrap();
        }
        world.decide();
        standby(world).node
    };
    world.down.insert(NodeId(2));
    world.pass(Duration::from_secs(15 * 60));
    assert_eq!(after(&mut world, Some(StandbyStep::Connect)), NodeId(2));
    world.down.insert(NodeId(1));
    world.pass(Duration::from_secs(15 * 60));
    assert_eq!(after(&mut world, None), NodeId(2));
    // The node may have returned without its disk.
    world.down.remove(&NodeId(1));
    assert_eq!(after(&mut world, None), NodeId(2));
    assert_eq!(after(&mut world, Some(StandbyStep::Connect)), NodeId(3));
}

#[test]
fn copy_of_lost_data_stays_on_a_drained_node() {
    let mut world = synced();
    world
        .apply(DataCommand::Standby(ids().into(), StandbyStep::FailCheck("lost".to_owned())).into())
        .unwrap();
    world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
    rest(&mut world);
    assert_eq!(standby(&world).node, NodeId(2));
}

#[test]
fn copy_stays_on_a_node_that_is_drained_for_a_reboot() {
    let mut world = synced();
    let before = standby(&world).stamp;
    world.apply(Command::DrainStateless(NodeId(2))).unwrap();
    rest(&mut world);
    assert_eq!((standby(&world).node, standby(&world).stamp), (NodeId(2), before));
}

#[test]
fn drain_moves_volumes_to_their_copies() {
    let mut world = three_nodes();
    deploy(&mut world, vec![database(Some("node-3"))]);
    rest(&mut world);
    world.apply(Command::DrainNode { node: NodeId(1), drains: true }).unwrap();
    rest(&mut world);
    let transfer = world.cluster.transfer_of(&ids()[0]).unwrap();
    assert_eq!((transfer.to, transfer.standby), (NodeId(3), Some(standby(&world).stamp)));
}

#[test]
fn failover_ends_a_move_refuses_late_syncs_and_keeps_the_old_data() {
    let mut world = synced();
    let stamp = standby(&world).stamp;
    let late = commit(&world);
    let moving = begin(&mut world, 2, TransferKind::Move { from: NodeId(1), is_for_drain: true }).unwrap();
    world.down.insert(NodeId(1));
    assert_eq!(begin(&mut world, 3, FAILOVER), Err(DataRefusal::Overtaken.into()));
    let failover = begin(&mut world, 2, FAILOVER).unwrap();
    assert!(matches!(world.cluster.transfers[&moving].state, TransferState::Cancelled { .. }));
    assert_eq!(world.apply(late).map(drop), Err(DataRefusal::Overtaken.into()));
    let complete = TransferStep::Complete { paused_at: None, bytes: Bytes(0) };
    world.apply(DataCommand::AdvanceTransfer(failover, complete).into()).unwrap();
    rest(&mut world);
    assert_eq!(world.spread("shop/a"), [(2, 1)].into());
    assert!(ids().iter().all(|id| world.cluster.volumes[id].stamp() == Some(stamp)));
    assert_eq!(leftovers(&world), [(1, LeftoverKind::Diverged); 2]);
    assert_eq!(standby(&world).node, NodeId(3));
}

#[test]
fn restore_does_not_replace_the_only_copy_of_a_removed_node() {
    let mut world = synced();
    world.apply(Command::RemoveNode(NodeId(1))).unwrap();
    rest(&mut world);
    let restore = TransferKind::Restore { backup: "ab".to_owned() };
    assert_eq!(begin(&mut world, 3, restore), Err(DataRefusal::OnlyStandby(ids()[0].clone()).into()));
    begin(&mut world, 2, FAILOVER).unwrap();
}

#[test]
fn copy_stays_while_its_node_is_drained_together_with_its_volume() {
    let mut world = synced();
    let before = standby(&world);
    world.apply(Command::DrainNodes([1, 2].map(NodeId).into())).unwrap();
    rest(&mut world);
    assert_eq!(world.cluster.transfer_of(&ids()[0]).unwrap().to, NodeId(3));
    assert_eq!(standby(&world), before);
}

#[test]
fn copy_makes_way_for_the_data_of_a_rival() {
    let mut world = synced();
    let place = vec![Place::ApartFrom { service: "a".parse().unwrap() }];
    deploy(&mut world, vec![database(None), ServiceSpec { place, ..mounting("b", &["other"], false) }]);
    assert_eq!(world.spread("shop/b"), [(3, 1)].into());

    world.apply(Command::DrainNode { node: NodeId(3), drains: true }).unwrap();
    rest(&mut world);
    let moving = |world: &World| world.cluster.active_transfers().next().unwrap().clone();
    let id = moving(&world).id;
    world.apply(DataCommand::AdvanceTransfer(id, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);
    let TransferState::Paused { at } = moving(&world).state else { panic!("{:?}", moving(&world)) };
    let complete = TransferStep::Complete { paused_at: Some(at), bytes: Bytes(1) };
    world.apply(DataCommand::AdvanceTransfer(id, complete).into()).unwrap();

    world.apply(Command::DrainNode { node: NodeId(3), drains: false }).unwrap();
    world.apply(DataCommand::Standby(ids().into(), StandbyStep::Connect).into()).unwrap();
    rest(&mut world);
    assert_eq!((world.spread("shop/b"), standby(&world).node), ([(2, 1)].into(), NodeId(3)));
}

#[test]
fn copy_is_from_before_a_restore_until_the_next_sync() {
    let is_before = |world: &World| world.cluster.is_standby_before_restore(&ids()[0]);
    let mut world = synced();
    let restore = begin(&mut world, 1, TransferKind::Restore { backup: "ab".to_owned() }).unwrap();
    assert!(!is_before(&world));

    world.apply(DataCommand::AdvanceTransfer(restore, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);
    assert!(is_before(&world));
    world.apply(commit(&world)).unwrap();
    assert!(!is_before(&world));
}
