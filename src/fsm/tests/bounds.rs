//! Tests single entries at the state machine's bounds: the level, a node's capacity, unique names and kept events.

use super::*;

#[test]
fn an_entry_above_the_level_halts_applying() {
    use prost::Message as _;
    let mut cluster = bootstrapped();
    let entry = mill_protos::v1::Entry {
        level: level::LEVEL + 1,
        now_ms: 5,
        command: None,
        author: None,
        once: None,
        request: None,
    }
    .encode_to_vec();
    assert_eq!(cluster.apply(&entry), Err(Halt::Level { needs: level::LEVEL + 1 }));
    let unknown =
        mill_protos::v1::Entry { level: level::LEVEL, now_ms: 5, ..Default::default() }.encode_to_vec();
    assert_eq!(cluster.apply(&unknown), Err(Halt::Malformed("command")));
}

#[test]
fn nothing_is_placed_beyond_what_a_node_has() {
    let mut cluster = bootstrapped();
    let target = target("shop", 3);
    apply(&mut cluster, 3, begin(&target)).unwrap();
    let version = Version { hash: service_hash(&target.services[0]), restarts: 0 };
    let workload = Workload { project: target.name.clone(), name: name(0) };
    let place = |count: u32, from: u32| {
        let new = |number| NewAlloc {
            id: alloc_id(number),
            workload: workload.clone(),
            index: number,
            version,
            node: NodeId(2),
            deploy: DeployId(1),
        };
        Command::PlaceAllocs((from..from + count).map(new).collect())
    };
    let refused = Err(Rejected::NoCapacity { node: NodeId(2), alloc: alloc_id(3) });
    assert_eq!(apply(&mut cluster, 4, place(4, 0)), refused, "all or none");
    assert!(cluster.allocs.is_empty());
    apply(&mut cluster, 5, place(3, 0)).unwrap();
    assert_eq!(apply(&mut cluster, 6, place(1, 3)), refused);

    // A node that comes back smaller breaks nothing: it takes no placements.
    apply(&mut cluster, 7, Command::RegisterNode(facts(2, "two", 100))).unwrap();
    assert_eq!(cluster.check(), Ok(()));
    assert_eq!(cluster.nodes[&NodeId(2)].free().cpu, Millicores(0));
}

#[test]
fn two_nodes_can_not_have_one_name() {
    let mut cluster = bootstrapped();
    for command in [Command::RegisterNode(facts(2, "one", 1)), admission(3, "one", 1)] {
        assert_eq!(apply(&mut cluster, 3, command), Err(Rejected::NameTaken(NodeId(1))));
    }
}

#[test]
fn events_are_bounded_and_a_reader_that_is_too_late_is_told() {
    let mut cluster = bootstrapped();
    for moment in 0..2000 {
        apply(&mut cluster, moment, Command::RegisterNode(facts(2, "two", 1000))).unwrap();
    }
    assert_eq!(cluster.events.len(), limits::EVENTS_KEPT);
    let last = cluster.events.last().unwrap().id;
    assert_eq!(cluster.events_after(last - 3).unwrap().count(), 3);
    assert_eq!(cluster.events_after(last).unwrap().count(), 0);
    assert_eq!(cluster.events_after(last + 50).unwrap().count(), 0);
    assert!(cluster.events_after(5).is_none());
}
