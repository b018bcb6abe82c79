//! Tests the choice of a mirror's nodes, the verdict on zones, and the drain of a whole cluster.

use mill_model::spec::Place;

use super::*;
use crate::leader::forecast::forecast;

/// Each node has its zone, and its milliseconds from the first. Later nodes have more memory.
fn cluster(nodes: &[(&str, u32)]) -> World {
    let mut world = World::new();
    world.label(1, &[("zone", "a")], &[]);
    for (id, (zone, millis)) in (2..).zip(nodes) {
        world.join(id, 1024 + id, &[("zone", zone)]);
        world.apply(Command::ReportRoundTrips(NodeId(id), [(NodeId(1), *millis)].into())).unwrap();
    }
    for mut node in world.cluster.nodes.values().cloned().collect::<Vec<_>>() {
        node.facts.offer.mirrors = true;
        world.apply(Command::RegisterNode(node.facts)).unwrap();
    }
    world
}

/// Starts the database on the first node.
fn start(world: &mut World, services: Vec<ServiceSpec>) {
    let others: Vec<NodeId> = world.cluster.nodes.keys().copied().skip(1).collect();
    world.apply(Command::DrainNodes(others.clone())).unwrap();
    world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    while world.cluster.volumes.is_empty() {
        assert!(world.decide());
    }
    for node in others {
        world.apply(Command::DrainNode { node, drains: false }).unwrap();
    }
    rest(world);
    for volume in ids() {
        let stamp = world.cluster.volumes[&volume].stamp();
        let report =
            PresenceReport { volume, node: NodeId(1), stamp, presence: Presence::Present, fingerprint: None };
        world.apply(DataCommand::ReportPresence(report).into()).unwrap();
    }
    rest(world);
    sync(world);
    world.settle("shop/a");
}

fn zone_obstacles(world: &World, voters: [u64; 3]) -> Vec<(String, Obstacle)> {
    let losses = Layout::new(&world.cluster, &world.down).zone_losses(&voters.map(NodeId).into());
    losses.into_iter().map(|loss| (loss.zone.unwrap().to_string(), loss.obstacle)).collect()
}

#[test]
fn high_prefers_a_near_node_and_multi_zone_another_zone() {
    for (availability, nodes, secondary) in [
        (Availability::High, [("b", 2), ("a", 0), ("c", 30)], 2),
        (Availability::High, [("a", 0), ("b", 30), ("c", 90)], 2),
        (Availability::MultiZone, [("b", 30), ("c", 90), ("a", 0)], 2),
    ] {
        let mut world = cluster(&nodes);
        start(&mut world, vec![database(availability)]);
        assert_eq!(roles(&world), (1, Some(secondary)), "{availability:?} {nodes:?}");
    }
}

#[test]
fn mirror_changes_its_zone_only_when_that_is_required() {
    let mut world = cluster(&[("a", 0), ("b", 30), ("c", 90)]);
    start(&mut world, vec![database(Availability::High)]);
    assert_eq!(zone_obstacles(&world, [1, 3, 4]), [("a".to_owned(), Obstacle::MirrorInZone)]);

    let target = project("shop", vec![database(Availability::MultiZone)], vec![]);
    let steps = world.cluster.preview(&target, DeployKind::Deploy, &[].into());
    let broken = |voters: [u64; 3]| {
        let voters = voters.map(NodeId).into();
        let losses = requirements::broken_in_zones(&world.cluster, &world.down, &voters, &target, &steps);
        losses.into_iter().map(|loss| loss.obstacle).collect::<Vec<_>>()
    };
    assert_eq!((broken([1, 3, 4]), broken([1, 2, 3])), (vec![], vec![Obstacle::NoQuorum]));

    world.begin(&target, DeployKind::Deploy);
    world.settle("shop/a");
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(3)));
}

#[test]
fn follower_fails_over_with_the_mirror_and_a_rival_leaves_room_for_it() {
    let other = || "a".parse().unwrap();
    let with = |name, rule| ServiceSpec { place: vec![rule], ..service(name, name, 2, &[]) };
    let mut world = cluster(&[("b", 0), ("c", 30)]);
    let mut services =
        vec![database(Availability::MultiZone), with("near", Place::Beside { service: other() })];
    start(&mut world, services.clone());
    services.push(with("rival", Place::ApartFrom { service: other() }));
    deploy(&mut world, services);
    assert_eq!(world.spread("shop/rival"), [(3, 2)].into());
    assert_eq!(zone_obstacles(&world, [1, 2, 3]).iter().map(|(zone, _)| zone).collect::<Vec<_>>(), ["c"]);

    world.down.insert(NodeId(1));
    step(&mut world, 2, MirrorStep::Promote);
    assert_eq!((world.healthy("shop/near").len(), world.spread("shop/near")), (2, [(2, 2)].into()));
}

#[test]
fn drain_of_all_old_nodes_copies_to_the_final_node_only() {
    let mut world = cluster(&[("a", 0), ("a", 0), ("b", 30), ("b", 30), ("b", 30)]);
    start(&mut world, vec![database(Availability::High)]);
    assert_eq!(roles(&world), (1, Some(3)));

    world.apply(Command::DrainNodes([1, 2, 3].map(NodeId).into())).unwrap();
    let mut planned = BTreeSet::new();
    while world.decide() | world.work() {
        planned.extend(mirror(&world).plan.secondary.filter(|node| node.0 != 3));
    }
    let targets: Vec<NodeId> = world.cluster.transfers.values().map(|transfer| transfer.to).collect();
    assert_eq!((targets, planned), (vec![NodeId(6)], [NodeId(6)].into()));
}

#[test]
fn new_volume_that_needs_a_mirror_goes_to_a_node_that_offers_one() {
    for (availability, expected) in [(Availability::High, 2), (Availability::Normal, 1)] {
        let mut world = three_nodes();
        for mut node in world.cluster.nodes.values().skip(1).cloned().collect::<Vec<_>>() {
            node.facts.offer.mirrors = true;
            world.apply(Command::RegisterNode(node.facts)).unwrap();
        }
        let target = project("shop", vec![database(availability)], vec![]);
        let steps = world.cluster.preview(&target, DeployKind::Deploy, &[].into());
        let forecasts = forecast(&world.cluster, &world.down, &target, &steps);
        assert!(forecasts.values().flat_map(|it| it.placed.keys()).eq([&NodeId(expected)]), "{forecasts:?}");

        world.begin(&target, DeployKind::Deploy);
        rest(&mut world);
        assert_eq!(world.cluster.volumes[&ids()[0]].node, NodeId(expected));
    }
}
