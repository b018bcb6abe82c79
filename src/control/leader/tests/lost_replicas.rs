//! Tests the replacement of stop-first replicas that are lost.

use mill_model::availability::Availability;
use mill_model::spec::{AnonymousVolume, UpdateOrder};
use mill_model::template::{Part, Template};
use mill_model::{AllocId, ProjectSpec, Term};

use super::super::availability::{Layout, Obstacle};
use super::super::session::Session;
use super::sidecars::{owner, sidecar};
use super::volumes::{mounting, three_nodes};
use super::*;
use crate::dispatch::Inventory;
use crate::leases::{assign, may_renew};
use crate::prefetch::PrefetchPlan;

/// Longer than the time that passes while the world settles.
const MOMENT: Duration = Duration::from_secs(1);

fn grace() -> Duration {
    Timings::default().lost_replica_grace
}

/// Deploys a stop-first service on three nodes, and returns its first replica with that one's node.
fn deployed(replicas: u32, change: impl FnOnce(&mut ServiceSpec)) -> (World, AllocId, NodeId) {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    world.join(3, 1024, &[]);
    let mut spec = service("web", "web1", replicas, &[]);
    spec.update.order = UpdateOrder::StopFirst;
    change(&mut spec);
    let mut target = ProjectSpec { name: "shop".parse().unwrap(), services: vec![spec], tasks: vec![] };
    assign(&mut target);
    world.begin(&Arc::new(target), DeployKind::Deploy);
    world.settle("shop/web");
    let first = world.healthy("shop/web")[0].clone();
    let node = world.cluster.allocs[&first].node;
    (world, first, node)
}

fn high(spec: &mut ServiceSpec) {
    spec.availability = Some(Availability::High);
}

fn healthy_after(world: &mut World, time: Duration) -> usize {
    world.settle("shop/web");
    world.pass(time);
    world.settle("shop/web");
    world.healthy("shop/web").len()
}

#[test]
fn lost_replica_is_replaced_only_with_a_lease_or_as_one_of_several_equals() {
    fn with_index(spec: &mut ServiceSpec) {
        spec.container.command = Some(vec![Template { parts: vec![Part::AllocIndex] }]);
    }
    fn with_data(spec: &mut ServiceSpec) {
        let volume = AnonymousVolume { path: "/own".to_owned(), copy: true, size: None };
        spec.container.options.anonymous_volumes.push(volume);
    }
    let plain: fn(&mut ServiceSpec) = |_| {};
    for (replicas, change, wanted) in [
        (1, high as fn(&mut ServiceSpec), 1),
        (1, plain, 0),
        (3, plain, 3),
        (3, with_index, 2),
        (3, with_data, 2),
    ] {
        let (mut world, _, node) = deployed(replicas, change);
        let voters = world.cluster.nodes.keys().copied().collect();
        let losses = Layout::new(&world.cluster, &world.down).losses(&voters);
        assert_eq!(losses.iter().any(|loss| loss.obstacle == Obstacle::RunsOnce), wanted == 0);

        world.down.insert(node);
        assert_eq!(healthy_after(&mut world, grace().saturating_sub(MOMENT)), replicas as usize - 1);
        assert_eq!(healthy_after(&mut world, MOMENT), wanted);
    }
}

#[test]
fn wait_for_a_lease_begins_again_with_a_new_leader_and_after_a_report() {
    let (mut world, first, node) = deployed(1, high);
    let almost = grace().saturating_sub(MOMENT);
    assert!(may_renew(&world.cluster, &first));
    world.down.insert(node);
    assert_eq!(healthy_after(&mut world, almost), 0);
    assert!(!may_renew(&world.cluster, &first));

    world.lost_replicas = LostReplicas::default();
    assert_eq!(healthy_after(&mut world, almost), 0);

    // The node was back, and has renewed the lease, between two decisions of the leader.
    let lost = world.cluster.allocs[&first].status.clone();
    let again = AllocStatus { revision: lost.revision + 2, ..lost };
    world.apply(Command::ReportAllocs { node, statuses: vec![again] }).unwrap();
    assert_eq!(healthy_after(&mut world, almost), 0);
    assert_eq!(healthy_after(&mut world, MOMENT), 1);
    assert!(!may_renew(&world.cluster, &first));
}

#[test]
fn holder_of_a_lease_is_replaced_if_only_the_leader_cannot_reach_it() {
    let (mut world, first, node) = deployed(1, high);
    world.unreached.insert(node);
    assert_eq!(healthy_after(&mut world, grace()), 1);
    assert_ne!(world.healthy("shop/web"), [first]);
}

#[test]
fn holder_of_a_lease_leaves_a_node_without_a_runtime_if_another_has_one() {
    for has_other in [true, false] {
        let (mut world, first, node) = deployed(1, high);
        world.without_runtime =
            world.cluster.nodes.keys().copied().filter(|it| *it == node || !has_other).collect();
        world.unreached = world.without_runtime.clone();
        assert_eq!(healthy_after(&mut world, grace()), 1);
        assert_eq!(world.healthy("shop/web") != [first], has_other);
    }
}

#[test]
fn node_is_asked_to_report_a_lost_holder_only_when_its_runtime_is_back() {
    let (mut world, _, node) = deployed(1, high);
    let mut session = Session::open(node, Term(1), &Inventory::default());
    let mut orders = |world: &World, is_silent| {
        session.set_runtime_silent(is_silent);
        session.next(&world.cluster, &PrefetchPlan::new()).orders.len()
    };
    assert_eq!(orders(&world, false), 1);

    world.without_runtime.insert(node);
    world.decide();
    assert_eq!([orders(&world, true), orders(&world, false)], [0, 1]);
}

#[test]
fn owner_follows_the_failover_of_its_sidecars_volume_unless_it_stops_first() {
    for (order, wanted) in [(UpdateOrder::StartFirst, 1), (UpdateOrder::StopFirst, 0)] {
        let (mut owner, mut sidecar) = (owner("vpn", 1), sidecar("app"));
        owner.update.order = order;
        sidecar.container.volumes = mounting("app", &["files"], false).container.volumes;
        sidecar.disposable = vec!["/files".to_owned()];
        sidecar.update.order = UpdateOrder::StopFirst;
        let mut world = three_nodes();
        world.begin(&project("shop", vec![owner.clone(), sidecar], vec![]), DeployKind::Deploy);
        world.settle("shop/app");
        // The same service with the other order, in another project.
        owner.update.order = if wanted == 1 { UpdateOrder::StopFirst } else { UpdateOrder::StartFirst };
        world.begin(&project("staging", vec![owner], vec![]), DeployKind::Deploy);
        world.settle("staging/vpn");

        let voters = world.cluster.nodes.keys().copied().collect();
        let losses = Layout::new(&world.cluster, &world.down).losses(&voters);
        assert_eq!(losses.iter().any(|it| it.workload.project.as_str() == "shop"), wanted == 0, "{losses:?}");

        world.down.extend(world.spread("shop/app").into_keys().map(NodeId));
        healthy_after(&mut world, grace());
        assert_eq!(world.healthy("shop/app").len(), wanted, "{order:?}");
    }
}
