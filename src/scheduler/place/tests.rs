//! Tests the placement rules that hold for all nodes and labels.

use std::collections::BTreeMap;

use mill_model::{Bytes, LabelValue, Labels, Millicores, NodeName};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// A node that owns what a view borrows.
#[derive(Debug, Clone)]
struct Machine {
    name: NodeName,
    labels: Labels,
    unready: Option<NodeUnavailable>,
    capacity: Resources,
}

fn resources(cpu: u32, memory: u64) -> Resources {
    Resources { cpu: Millicores(cpu), memory: Bytes(memory << 20) }
}

fn machine(name: &str, labels: &[(&str, &str)]) -> Machine {
    let labels = labels.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    Machine {
        name: name.parse().unwrap(),
        labels: labels.collect(),
        unready: None,
        capacity: resources(4000, 4096),
    }
}

fn views(machines: &[Machine]) -> Vec<NodeView<'_>> {
    let views = machines.iter().zip(1..).map(|(machine, id)| NodeView {
        id: NodeId(id),
        name: &machine.name,
        labels: &machine.labels,
        unready: machine.unready,
        capacity: machine.capacity,
        free: machine.capacity,
        previews: 0,
        is_manager: true,
        residents: Default::default(),
        new_host_ports: vec![],
        free_devices: Default::default(),
        mounts: Default::default(),
    });
    views.collect()
}

fn label(label: &str, is: &str) -> Place {
    Place::Label { label: label.into(), is: is.into() }
}

fn spread(label: &str) -> Place {
    Place::Spread { label: label.into() }
}

/// Places as many of `replicas` as there is room for; where they went.
fn place(nodes: &mut [NodeView<'_>], request: Request<'_>, there: &[u64], replicas: usize) -> Vec<u64> {
    let mut sites = CandidateNodes::new(nodes, request, there.iter().copied().map(NodeId));
    (0..replicas).map_while(|_| sites.place(nodes).ok()).map(|node| node.0).collect()
}

#[test]
fn replicas_of_a_service_spread_first_and_load_second() {
    let request = Request {
        resources: resources(500, 512),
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
    let machines = [machine("a", &[]), machine("b", &[])];
    let (roomy, tight) = (resources(4000, 4096), resources(1000, 1024));
    for (free, there, chosen) in [
        ([roomy, tight], &[1][..], 2),
        ([roomy, tight], &[], 1),
        ([tight, roomy], &[], 2),
        ([roomy, roomy], &[], 1),
        ([resources(100, 4096), roomy], &[2; 7], 2),
    ] {
        let mut nodes = views(&machines);
        nodes.iter_mut().zip(free).for_each(|(node, free)| node.free = free);
        assert_eq!(place(&mut nodes, request, there, 1), [chosen], "{free:?} {there:?}");
    }
}

#[test]
fn single_replicas_of_many_services_fill_all_nodes_alike() {
    let large = Machine { capacity: resources(8000, 8192), ..machine("large", &[]) };
    let machines = [machine("a", &[]), machine("b", &[]), large];
    let mut nodes = views(&machines);
    let request = Request {
        resources: resources(500, 64),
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
    let placed: Vec<u64> = (0..12).flat_map(|_| place(&mut nodes, request, &[], 1)).collect();
    let count = |node| placed.iter().filter(|placed| **placed == node).count();
    assert_eq!([count(1), count(2), count(3)], [3, 3, 6], "{placed:?}");
}

#[test]
fn replicas_spread_over_zones_before_they_spread_over_their_nodes() {
    let machines = [
        machine("a1", &[("zone", "a")]),
        machine("a2", &[("zone", "a")]),
        machine("a3", &[("zone", "a")]),
        machine("b1", &[("zone", "b")]),
        machine("elsewhere", &[]),
    ];
    let place_of = |place: &[Place]| {
        let request = Request {
            resources: resources(100, 64),
            place,
            volume: None,
            ties: None,
            devices: Default::default(),
            host_ports: &[],
            exempt_on: None,
            member: None,
            is_preview: false,
            mounts: Default::default(),
        };
        place_all(&machines, request, 6)
    };
    assert_eq!(place_of(&[]), [1, 4, 5, 2, 3, 4], "without `spread`, each node gets one first");
    assert_eq!(place_of(&[spread("zone")]), [1, 4, 5, 2, 4, 5], "no zone is a zone");
    assert_eq!(place_of(&[spread("zone"), label("zone", "a")]), [1, 2, 3, 1, 2, 3]);
    assert_eq!(place_of(&[spread("rack")]), place_of(&[]), "no node has such a label");
}

fn place_all(machines: &[Machine], request: Request<'_>, replicas: usize) -> Vec<u64> {
    place(&mut views(machines), request, &[], replicas)
}

#[test]
fn what_is_in_a_zone_counts_though_its_node_takes_no_more() {
    let drained = Machine { unready: Some(NodeUnavailable::Draining), ..machine("a1", &[("zone", "a")]) };
    let machines = [drained, machine("a2", &[("zone", "a")]), machine("b1", &[("zone", "b")])];
    let request = Request {
        resources: resources(100, 64),
        place: &[spread("zone")],
        volume: None,
        ties: None,
        devices: Default::default(),
        host_ports: &[],
        exempt_on: None,
        member: None,
        is_preview: false,
        mounts: Default::default(),
    };
    assert_eq!(place(&mut views(&machines), request, &[1, 99], 3), [3, 2, 3]);
}

#[test]
fn a_refusal_names_every_node_with_its_reason() {
    let mut machines = [
        machine("node-1", &[("zone", "a")]),
        machine("node-2", &[("zone", "a")]),
        machine("node-3", &[("zone", "b")]),
        machine("node-4", &[]),
        machine("node-5", &[("zone", "a")]),
    ];
    machines[4].unready = Some(NodeUnavailable::Manager);
    let mut nodes = views(&machines);
    (nodes[0].free, nodes[1].free) = (resources(100, 4096), resources(4000, 64));
    let place = [label("zone", "a")];
    let request = Request {
        resources: resources(500, 512),
        place: &place,
        volume: None,
        ties: None,
        devices: Default::default(),
        host_ports: &[],
        exempt_on: None,
        member: None,
        is_preview: false,
        mounts: Default::default(),
    };
    let mut sites = CandidateNodes::new(&nodes, request, []);
    let refusal = sites.place(&mut nodes).unwrap_err();
    assert_eq!(
        said(&refusal),
        [
            "node-1: 0.1 cpu free, 0.5 wanted",
            "node-2: 64M memory free, 512M wanted",
            "node-3: its label zone is b, a wanted",
            "node-4: has no label zone, a wanted",
            "node-5: is a primary only, and runs no containers",
        ]
    );
    assert_eq!(refusal.wants_label(), None, "room would do");
    assert_eq!(sites.waits_at(&nodes, NodeId(2)), Some(NodeId(2)));
    assert_eq!(sites.waits_at(&nodes, NodeId(3)), Some(NodeId(1)));

    let large = Request {
        resources: resources(8000, 512),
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
    let refusal = CandidateNodes::new(&nodes[..1], large, []).place(&mut nodes[..1]).unwrap_err();
    assert_eq!(said(&refusal), ["node-1: has only 4 cpu and 4G memory"]);
    let mut elsewhere = CandidateNodes::new(&nodes[2..], request, []);
    assert_eq!(elsewhere.place(&mut nodes[2..]).unwrap_err().wants_label().as_deref(), Some("zone=a"));
    assert_eq!(elsewhere.waits_at(&nodes[2..], NodeId(3)), None);
    let refusal = CandidateNodes::new(&[], large, []).place(&mut []).unwrap_err();
    assert!(said(&refusal).is_empty());
}

fn said(refusal: &Unplaceable) -> Vec<String> {
    refusal.misfits.iter().map(|(node, misfit)| format!("{node}: {misfit}")).collect()
}

/// Labels as people set them, or forget to.
fn labels() -> impl Strategy<Value = Labels> {
    let value = || proptest::option::weighted(0.8, select(vec!["a", "b", "c"]));
    (value(), value()).prop_map(|(zone, disk)| {
        let said = [("zone", zone), ("disk", disk)].into_iter();
        said.filter_map(|(name, value)| Some((name.parse().unwrap(), value?.parse().unwrap()))).collect()
    })
}

fn machines() -> impl Strategy<Value = Vec<Machine>> {
    let unready =
        proptest::option::weighted(0.1, select(vec![NodeUnavailable::Draining, NodeUnavailable::Manager]));
    let machine = (labels(), unready, 0..=8_u32, 0..=8_u64);
    proptest::collection::vec(machine, 1..12).prop_map(|machines| {
        let machine = |(at, (labels, unready, cpu, memory))| Machine {
            name: format!("node-{at}").parse().unwrap(),
            labels,
            unready,
            capacity: resources(cpu * 100, memory * 64),
        };
        machines.into_iter().enumerate().map(machine).collect()
    })
}

fn places() -> impl Strategy<Value = Vec<Place>> {
    let name = || select(vec!["zone", "disk", "rack"]);
    let constraint = (name(), select(vec!["a", "b"])).prop_map(|(name, value)| label(name, value));
    proptest::collection::vec(prop_oneof![1 => constraint, 2 => name().prop_map(spread)], 0..4)
}

/// Returns true if the node may have one more replica. It is derived from the rules and not from the code under test.
fn may_have(node: &NodeView<'_>, request: &Request<'_>) -> bool {
    let meets = request.place.iter().all(|place| match place {
        Place::Label { label, is } => value(node, label).is_some_and(|value| value.as_str() == is),
        Place::Node { name } => name == node.name,
        _ => true,
    });
    node.unready.is_none() && meets && node.free.holds(&request.resources)
}

fn value<'n>(node: &NodeView<'n>, label: &str) -> Option<&'n LabelValue> {
    node.labels.iter().find(|(name, _)| name.as_str() == label).map(|(_, value)| value)
}

/// Returns the node's value of each label to spread over, followed by the node's own ID. Two nodes are in one group
/// of a level if their values are the same up to that level.
fn path(node: &NodeView<'_>, request: &Request<'_>) -> Vec<String> {
    let values = request.place.iter().filter_map(|place| match place {
        Place::Spread { label } => Some(format!("{:?}", value(node, label))),
        _ => None,
    });
    values.chain([node.id.to_string()]).collect()
}

/// Replicas in each group, by the path that leads to it.
fn counted(nodes: &[NodeView<'_>], request: &Request<'_>, placed: &[u64]) -> BTreeMap<Vec<String>, u32> {
    let mut counts = BTreeMap::new();
    for id in placed {
        let path = path(nodes.iter().find(|node| node.id.0 == *id).unwrap(), request);
        for length in 1..=path.len() {
            *counts.entry(path[..length].to_vec()).or_default() += 1;
        }
    }
    counts
}

proptest! {
    #[test]
    fn no_constraint_is_broken_no_node_overfull_and_nothing_refused_that_fits(
        machines in machines(),
        place in places(),
        replicas in 0..40_usize,
    ) {
        let request = Request { resources: resources(100, 64), place: &place, volume: None, ties: None, devices: Default::default(), mounts: Default::default(), host_ports: &[], exempt_on: None, member: None, is_preview: false };
        let mut nodes = views(&machines);
        let mut sites = CandidateNodes::new(&nodes, request, []);
        for _ in 0..replicas {
            let before = nodes.clone();
            let may = |node: &&NodeView<'_>| may_have(node, &request);
            match sites.place(&mut nodes) {
                Ok(id) => prop_assert!(before.iter().filter(may).any(|node| node.id == id), "{id} of {before:?}"),
                Err(refusal) => {
                    prop_assert_eq!(before.iter().find(may), None);
                    prop_assert_eq!(refusal.misfits.len(), nodes.len(), "every node has its reason");
                }
            }
        }
    }

    /// Over the first label; within each of its values over the next; and within the last over nodes.
    #[test]
    fn groups_that_can_take_more_differ_by_one_at_most(
        machines in machines(),
        place in places(),
        replicas in 0..40_usize,
    ) {
        let request = Request { resources: resources(100, 64), place: &place, volume: None, ties: None, devices: Default::default(), mounts: Default::default(), host_ports: &[], exempt_on: None, member: None, is_preview: false };
        let mut nodes = views(&machines);
        let placed = self::place(&mut nodes, request, &[], replicas);
        let counts = counted(&nodes, &request, &placed);
        let count = |path: &[String]| counts.get(path).copied().unwrap_or_default();
        let open: Vec<_> = nodes.iter().filter(|node| may_have(node, &request)).collect();
        for (a, b) in open.iter().flat_map(|a| open.iter().map(move |b| (a, b))) {
            let (a, b) = (path(a, &request), path(b, &request));
            let shared = a.iter().zip(&b).take_while(|(a, b)| a == b).count();
            let level = (shared + 1).min(a.len());
            let (mine, theirs) = (count(&a[..level]), count(&b[..level]));
            prop_assert!(mine.abs_diff(theirs) <= 1, "{a:?}: {mine}, {b:?}: {theirs}, of {placed:?}");
        }
    }

    /// A new replica is placed where the fewest replicas are, regardless of the earlier placement.
    #[test]
    fn what_comes_makes_no_difference_larger(
        machines in machines(),
        place in places(),
        there in proptest::collection::vec(1..12_u64, 0..20),
    ) {
        let request = Request { resources: resources(100, 64), place: &place, volume: None, ties: None, devices: Default::default(), mounts: Default::default(), host_ports: &[], exempt_on: None, member: None, is_preview: false };
        let mut nodes = views(&machines);
        let there: Vec<u64> = there.into_iter().filter(|id| *id <= nodes.len() as u64).collect();
        let open: Vec<_> = nodes.iter().filter(|node| may_have(node, &request)).cloned().collect();
        let counts = counted(&nodes, &request, &there);
        let fewest = |node: &NodeView<'_>| {
            let path = path(node, &request);
            (1..=path.len()).map(|length| counts.get(&path[..length]).copied().unwrap_or_default()).collect::<Vec<_>>()
        };
        if let [chosen] = self::place(&mut nodes, request, &there, 1)[..] {
            let chosen = open.iter().find(|node| node.id.0 == chosen).unwrap();
            prop_assert_eq!(Some(fewest(chosen)), open.iter().map(fewest).min());
        }
    }
}
