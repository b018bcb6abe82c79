//! Tests the choice of replicas and the closing of connections during outages.

use mill_fsm::{Command, DeployKind};
use mill_model::NodeId;
use mill_model::outage::Reachability::{Suspect, Unreachable, Up};
use mill_model::ports::{Port, Protocol};
use mill_model::spec::UpdateOrder;

use super::*;
use crate::leader::tests::{World, project, service};

fn three_nodes(replicas: u32, order: UpdateOrder) -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    world.join(3, 1024, &[]);
    let mut db = service("db", "db1", replicas, &[]);
    db.container.ports = vec![Port { name: None, number: 5432.try_into().unwrap(), protocol: Protocol::Tcp }];
    db.update.order = order;
    world.begin(&project("shop", vec![db], vec![]), DeployKind::Deploy);
    world.settle("shop/db");
    world
}

fn first_replica(world: &World) -> Arc<Alloc> {
    Arc::clone(world.cluster.allocs.values().next().unwrap())
}

fn nodes_in_rotation(world: &World) -> Vec<u64> {
    let rotation = Rotation::new(world.outages());
    let service = &first_replica(world).workload;
    let mut nodes: Vec<u64> = rotation.replicas(&world.cluster, service).map(|alloc| alloc.node.0).collect();
    nodes.sort_unstable();
    nodes
}

fn closed(tracker: &mut ConnectionTracker, world: &World) -> usize {
    tracker.update(&world.cluster, &Rotation::new(world.outages())).len()
}

#[test]
fn traffic_goes_to_the_best_replicas_but_never_to_none() {
    let mut world = three_nodes(3, UpdateOrder::StartFirst);
    for (machines, expected) in [
        ([Up, Up, Up], vec![1, 2, 3]),
        ([Up, Up, Suspect], vec![1, 2]),
        ([Up, Suspect, Suspect], vec![1, 2, 3]),
        ([Up, Unreachable, Unreachable], vec![1]),
        ([Unreachable, Suspect, Unreachable], vec![2]),
        ([Unreachable, Unreachable, Unreachable], vec![1, 2, 3]),
    ] {
        world.probed = (1..).map(NodeId).zip(machines.map(Into::into)).collect();
        assert_eq!(nodes_in_rotation(&world), expected, "{machines:?}");
    }
    world.probed.values_mut().for_each(|outage| outage.exited.extend(world.cluster.allocs.keys().cloned()));
    assert!(nodes_in_rotation(&world).is_empty());
}

#[test]
fn only_replica_keeps_its_connections_unless_it_has_restarted() {
    for restarts in [0_u8, 1] {
        let mut world = three_nodes(1, UpdateOrder::StopFirst);
        let mut tracker = ConnectionTracker::default();
        let replica = first_replica(&world);
        world.down.insert(replica.node);
        world.settle("shop/db");
        assert_eq!(first_replica(&world).status.phase, Phase::Lost);
        for _ in 0..2 {
            assert_eq!(nodes_in_rotation(&world), [replica.node.0]);
            assert_eq!(closed(&mut tracker, &world), 0);
            world.down.clear();
        }
        let mut status = replica.status.clone();
        status.revision += 2;
        status.incarnation.0 += u32::from(restarts);
        world.apply(Command::ReportAllocs { node: replica.node, statuses: vec![status] }).unwrap();
        assert_eq!(closed(&mut tracker, &world), usize::from(restarts));
    }
}

#[test]
fn connections_are_closed_once_when_the_successor_is_healthy() {
    let mut world = three_nodes(1, UpdateOrder::StartFirst);
    let mut tracker = ConnectionTracker::default();
    world.down.insert(first_replica(&world).node);
    world.decide();
    world.decide();
    assert_eq!(closed(&mut tracker, &world), 0);
    world.settle("shop/db");
    assert_eq!(closed(&mut tracker, &world), 1);
    assert_eq!(closed(&mut tracker, &world), 0);
}
