//! Tests services that use the network of another.

use std::collections::BTreeSet;

use mill_fsm::{Command, DeployKind, Outcome, Rejected};
use mill_model::spec::{NetworkMode, Place, UpdateOrder, VolumeKind, VolumeMount};
use mill_model::{Failure, NodeId, Phase, ServiceSpec};

use super::{World, project, service};
use crate::networks::tests::private;

pub(super) fn sidecar(image: &str) -> ServiceSpec {
    let mut spec = service("app", image, 1, &["vpn"]);
    spec.container.options.network.mode = NetworkMode::Service;
    spec.container.options.network.owner = Some("vpn".parse().unwrap());
    spec
}

pub(super) fn owner(image: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec { name: "vpn".parse().unwrap(), ..private(image, replicas, &[]) }
}

fn two_nodes() -> World {
    let mut world = World::new();
    world.join(2, 1024, &[]);
    world
}

/// Lists the nodes of the healthy sidecars whose owners are healthy and stay.
fn pairs(world: &World) -> Vec<u64> {
    let allocs = &world.cluster.allocs;
    let mut owners = BTreeSet::new();
    let mut nodes = vec![];
    for sidecar in world.healthy("shop/app").iter().map(|id| &allocs[id]) {
        let owner = &allocs[sidecar.network_of.as_ref().unwrap()];
        assert!(owner.node == sidecar.node && owners.insert(&owner.id), "{sidecar:?}");
        nodes.extend((owner.status.phase == Phase::Healthy && owner.is_wanted()).then_some(owner.node.0));
    }
    nodes.sort_unstable();
    nodes
}

/// Returns the outcome, with the lowest and the highest number of pairs or sidecars on the way.
fn deploy(world: &mut World, services: Vec<ServiceSpec>) -> (Outcome, usize, usize) {
    let id = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    let (mut fewest, mut most) = (usize::MAX, 0);
    for _ in 0..200 {
        world.decide();
        let live =
            world.cluster.allocs.values().filter(|alloc| alloc.is_live() && alloc.network_of.is_some());
        (fewest, most) = (fewest.min(pairs(world).len()), most.max(live.count()));
        world.work();
        if !world.deploy(id).is_active() {
            break;
        }
    }
    world.settle("shop/app");
    (world.outcome(id), fewest, most)
}

#[test]
fn either_change_replaces_both_without_a_gap() {
    let mut world = two_nodes();
    deploy(&mut world, vec![owner("vpn1", 2), sidecar("app1")]);
    assert_eq!(pairs(&world), [1, 2]);
    for (vpn, app) in [("vpn2", "app1"), ("vpn2", "app2"), ("vpn3", "app3")] {
        let before = world.healthy("shop/vpn");
        let (outcome, fewest, _) = deploy(&mut world, vec![owner(vpn, 2), sidecar(app)]);
        assert_eq!((outcome, fewest), (Outcome::Succeeded, 2), "{vpn} {app}");
        assert_eq!([world.images("shop/vpn"), world.images("shop/app")], [[vpn; 2], [app; 2]]);
        assert!(world.healthy("shop/vpn").iter().all(|id| !before.contains(id)));
    }
    deploy(&mut world, vec![owner("vpn3", 3), sidecar("app3")]);
    assert_eq!(pairs(&world).len(), 3);
    deploy(&mut world, vec![owner("vpn3", 3), ServiceSpec { replicas: 0, ..sidecar("app3") }]);
    assert_eq!((world.healthy("shop/app").len(), world.healthy("shop/vpn").len()), (0, 3));
}

#[test]
fn either_failure_leaves_the_old_pair() {
    let mut world = two_nodes();
    world.fails = vec![("broken", Failure::Exited { code: 1 })];
    assert_eq!(deploy(&mut world, vec![owner("broken", 1), sidecar("app1")]).0, Outcome::Failed);
    deploy(&mut world, vec![owner("vpn1", 1), sidecar("app1")]);
    let before = [world.healthy("shop/vpn"), world.healthy("shop/app")];
    for (vpn, app) in [("vpn1", "broken"), ("broken", "app1"), ("vpn2", "broken")] {
        let (outcome, fewest, _) = deploy(&mut world, vec![owner(vpn, 1), sidecar(app)]);
        assert_eq!((outcome, fewest), (Outcome::Failed, 1), "{vpn} {app}");
        assert_eq!([world.healthy("shop/vpn"), world.healthy("shop/app")], before, "{vpn} {app}");
    }
}

#[test]
fn owner_stays_with_the_volume_of_its_sidecar() {
    let mut world = two_nodes();
    let with_volume = |image| {
        let mut spec = sidecar(image);
        spec.container.volumes =
            vec![VolumeMount::new("data".parse().unwrap(), "/data", VolumeKind::Persistent { size: None })];
        spec.update.order = UpdateOrder::StopFirst;
        spec
    };
    let place = vec![Place::Node { name: "node-2".parse().unwrap() }];
    deploy(&mut world, vec![owner("vpn1", 1), ServiceSpec { place, ..with_volume("app1") }]);
    for (vpn, app) in [("vpn2", "app1"), ("vpn2", "app2")] {
        let (outcome, _, most) = deploy(&mut world, vec![owner(vpn, 1), with_volume(app)]);
        assert_eq!((outcome, most, pairs(&world)), (Outcome::Succeeded, 1, vec![2]), "{vpn} {app}");
    }
    let target = project("shop", vec![owner("vpn2", 2), with_volume("app2")], vec![]);
    let (kind, by) = (DeployKind::Deploy, String::new());
    let scaled = Command::BeginDeploy(mill_fsm::NewDeploy::new(kind, target, by));
    assert!(matches!(world.apply(scaled), Err(Rejected::VolumeReplicas { .. })));
}

#[test]
fn pair_leaves_a_lost_or_drained_node() {
    let mut world = two_nodes();
    deploy(&mut world, vec![owner("vpn1", 1), sidecar("app1")]);
    assert_eq!(pairs(&world), [1]);
    world.down.insert(NodeId(1));
    world.settle("shop/app");
    assert_eq!(pairs(&world), [2]);
    world.down.clear();
    world.settle("shop/app");
    world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
    assert_eq!(world.settle("shop/app"), 1);
    assert_eq!((pairs(&world), world.spread("shop/app")), (vec![1], [(1, 1)].into()));
}

#[test]
fn dependency_of_a_sidecar_may_need_its_owner() {
    let mut world = World::new();
    let app = ServiceSpec { depends_on: vec!["db".parse().unwrap()], ..sidecar("app1") };
    let services = vec![owner("vpn1", 1), app, service("db", "db1", 1, &["vpn"])];
    assert_eq!((deploy(&mut world, services).0, pairs(&world)), (Outcome::Succeeded, vec![1]));
}

#[test]
fn policy_that_allows_a_sidecar_admits_its_owners_address() {
    let mut world = World::new();
    let db = ServiceSpec { allow: vec!["shop/app".parse().unwrap()], ..private("db", 1, &[]) };
    deploy(&mut world, vec![owner("vpn1", 1), sidecar("app1"), db]);
    let (_, callers) = crate::isolation::closed_services(&world.cluster)
        .into_iter()
        .find(|(it, _)| it.name.as_str() == "db")
        .unwrap();
    assert!(callers.contains(&"shop/vpn".parse().unwrap()), "{callers:?}");
}
