//! Tests that moves balance the nodes, and that they end.

use std::collections::BTreeMap;

use mill_model::{Bytes, Labels, Millicores, NodeName, Resources};
use proptest::prelude::*;

use super::*;
use crate::Request;

fn resources(cpu: u32) -> Resources {
    Resources { cpu: Millicores(cpu), memory: Bytes(u64::from(cpu) << 20) }
}

/// A cluster of nodes with 1000 millicores each.
struct TestCluster {
    names: Vec<NodeName>,
    labels: Labels,
    policy: PlacementPolicy,
    /// Services: the processor share of a replica, and the nodes of the replicas.
    services: Vec<(u32, Vec<usize>)>,
}

impl TestCluster {
    fn new(nodes: usize, services: &[(u32, &[usize])]) -> Self {
        Self {
            names: (1..=nodes).map(|number| format!("node-{number}").parse().unwrap()).collect(),
            labels: Labels::new(),
            policy: PlacementPolicy::Spread,
            services: services.iter().map(|(cpu, nodes)| (*cpu, nodes.to_vec())).collect(),
        }
    }

    fn views(&self) -> Vec<NodeView<'_>> {
        let reserved = |node| {
            let of = |(cpu, nodes): &(u32, Vec<usize>)| {
                cpu * u32::try_from(nodes.iter().filter(|at| **at == node).count()).unwrap()
            };
            resources(self.services.iter().map(of).sum())
        };
        let view = |(at, name)| NodeView {
            id: NodeId(u64::try_from(at).unwrap() + 1),
            name,
            labels: &self.labels,
            unready: None,
            capacity: resources(1000),
            free: resources(1000).minus(reserved(at)),
            previews: 0,
            is_manager: true,
            residents: Default::default(),
            new_host_ports: vec![],
            free_devices: Default::default(),
            mounts: Default::default(),
        };
        self.names.iter().enumerate().map(view).collect()
    }

    /// Returns the nodes of each service's replicas after all moves, and the number of moves.
    fn balanced(&self) -> (Vec<Vec<usize>>, usize) {
        let views = self.views();
        let id = |at: &usize| NodeId(u64::try_from(*at).unwrap() + 1);
        let movable = |(number, (cpu, nodes)): (usize, &(u32, Vec<usize>))| {
            let request = Request {
                resources: resources(*cpu),
                place: &[],
                volume: None,
                ties: None,
                devices: Default::default(),
                host_ports: &[],
                exempt_on: None,
                member: None,
                is_preview: false,
                mounts: Default::default(),
            };
            let there = nodes.iter().map(id);
            let replica = |(index, node)| (format!("s{number}-{index}").parse().unwrap(), id(node));
            MovableService {
                candidates: CandidateNodes::new(&views, request, there).with_policy(self.policy),
                replicas: nodes.iter().enumerate().map(replica).collect(),
                follows_zones: false,
            }
        };
        let services = self.services.iter().enumerate().map(movable).collect();
        let mut balancer = Balancer::new(views, services);
        let moves = balancer.by_ref().take(1000).count();
        let nodes = |service: &MovableService<'_>| {
            service.replicas.iter().map(|(_, node)| usize::try_from(node.0).unwrap() - 1).collect()
        };
        (balancer.services.iter().map(nodes).collect(), moves)
    }
}

#[test]
fn empty_node_gets_replicas_of_services_that_share_a_node_and_then_of_full_nodes() {
    let shared = TestCluster::new(3, &[(10, &[0, 1, 0])]);
    assert_eq!(shared.balanced(), (vec![vec![2, 1, 0]], 1));
    let single: Vec<(u32, &[usize])> = vec![(100, &[0]); 6];
    let (nodes, moves) = TestCluster::new(3, &single).balanced();
    let mut counts = [0; 3];
    nodes.concat().into_iter().for_each(|node| counts[node] += 1);
    assert_eq!((counts, moves), ([2, 2, 2], 4));
}

#[test]
fn replicas_stay_where_little_would_be_gained_or_nothing_has_room() {
    for services in [
        vec![(40, &[0][..]), (40, &[0]), (40, &[1])],
        vec![(900, &[0]), (900, &[1])],
        vec![(600, &[0]), (600, &[1]), (300, &[0])],
    ] {
        assert_eq!(TestCluster::new(2, &services).balanced().1, 0, "{services:?}");
    }
}

#[test]
fn packed_replicas_are_only_moved_to_spread_a_service() {
    let services: &[(u32, &[usize])] = &[(100, &[0]), (100, &[0]), (100, &[0, 0])];
    let cluster = TestCluster { policy: PlacementPolicy::Pack, ..TestCluster::new(3, services) };
    let (nodes, moves) = cluster.balanced();
    assert_eq!((&nodes[..2], moves), (&[vec![0], vec![0]][..], 1));
}

proptest! {
    #[test]
    fn rebalance_ends_and_spreads_each_service_as_far_as_there_is_room(
        nodes in 1_usize..6,
        services in prop::collection::vec((1_u32..25, prop::collection::vec(any::<prop::sample::Index>(), 1..6)), 1..8),
    ) {
        let services: Vec<(u32, Vec<usize>)> = services
            .into_iter()
            .map(|(cpu, at)| (cpu, at.into_iter().map(|at| at.index(nodes)).collect()))
            .collect();
        let replicas: usize = services.iter().map(|(_, at)| at.len()).sum();
        let cluster = TestCluster { services, ..TestCluster::new(nodes, &[]) };
        let (after, moves) = cluster.balanced();
        prop_assert!(moves <= 2 * replicas, "{moves} moves of {replicas} replicas");
        for service in after {
            let mut counts: BTreeMap<usize, usize> = (0..nodes).map(|node| (node, 0)).collect();
            service.into_iter().for_each(|node| *counts.entry(node).or_default() += 1);
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            prop_assert!(most - least <= 1, "{counts:?}");
        }
    }
}
