//! Tests two nodes with an encrypted network between them. The kernel carries it if this machine's kernel can, else
//! the nodes' processes do.

use crate::nodes::{Node, with_two_nodes};

/// Both running, and known to each other.
fn meet([one, two]: &mut [Node; 2]) {
    one.start();
    two.start();
    one.meets(&[two]);
    two.meets(&[one]);
}

/// Each answers at both of its addresses in the mesh.
fn answer(nodes: &mut [Node; 2]) {
    let [one, two] = nodes.each_ref().map(Node::inside);
    for (from, to) in nodes.iter_mut().zip([two, one]) {
        for address in to {
            assert_eq!(from.told(&format!("ping {address}")), "answers", "{address}");
        }
    }
}

#[test]
fn nodes_that_know_each_other_are_heard_and_a_second_look_changes_nothing() {
    with_two_nodes("nodes_that_know_each_other_are_heard_and_a_second_look_changes_nothing", |mut nodes| {
        meet(&mut nodes);
        answer(&mut nodes);
        let [one, two] = &mut nodes;
        assert_eq!(one.meets(&[two]), "");
        assert_eq!(one.told("peers"), format!("{} heard", two.address()));
        assert_eq!(one.meets(&[]), format!("peer {} removed", two.key));
        assert_eq!(one.told("peers"), "");
        assert_eq!(one.meets(&[two]), format!("peer {} set", two.key));
        answer(&mut nodes);
    });
}

#[test]
fn a_node_that_moves_is_followed_whoever_notices_first() {
    with_two_nodes("a_node_that_moves_is_followed_whoever_notices_first", |mut nodes| {
        meet(&mut nodes);
        answer(&mut nodes);
        let [one, two] = &mut nodes;
        // The node sends from its new address, so the other one needs no notice.
        two.moves(3);
        assert_eq!(two.told(&format!("ping {}", one.inside()[0])), "answers");
        assert_eq!(one.told("peers"), "10.77.0.3 heard");
        // It is said to be there, which it is already; and then elsewhere.
        one.meets(&[two]);
        assert_eq!(one.meets(&[two]), "");
        two.moves(4);
        assert_eq!(one.meets(&[two]), format!("peer {} set", two.key));
        answer(&mut nodes);
    });
}

#[test]
fn packets_fit_a_path_that_drops_large_ones_and_its_pieces_until_it_is_wide_again() {
    with_two_nodes(
        "packets_fit_a_path_that_drops_large_ones_and_its_pieces_until_it_is_wide_again",
        |mut nodes| {
            meet(&mut nodes);
            answer(&mut nodes);
            let [one, two] = &mut nodes;
            assert_eq!(one.told("fit"), "");
            // The other end of the cable drops what is larger, and says nothing.
            two.run("ip link set eth0 mtu 1400");
            let narrow = one.told("fit");
            assert!(matches!(&*narrow, "10.99.0.2 1328" | "10.99.0.2 1344"), "{narrow}");
            for address in two.inside() {
                assert_eq!(one.told(&format!("push {address}")), "answers", "{address}");
            }
            two.run("ip link set eth0 mtu 1500");
            assert_eq!(one.told("fit"), "");
        },
    );
}

#[test]
fn what_somebody_removed_is_there_again_and_what_is_not_ours_stays() {
    with_two_nodes("what_somebody_removed_is_there_again_and_what_is_not_ours_stays", |mut nodes| {
        meet(&mut nodes);
        let [one, two] = &mut nodes;
        for (removed, changes) in [
            ("ip addr del 10.99.0.1/32 dev mill0", "10.99.0.1/32 added"),
            ("ip addr add 10.98.0.1/16 dev mill0", "10.98.0.1/16 removed"),
            ("ip link set mill0 mtu 1300", "interface set up"),
        ] {
            one.run(removed);
            assert_eq!(one.meets(&[two]), changes, "{removed}");
        }
        one.run("ip link del mill0");
        assert!(one.meets(&[two]).starts_with("mill0 is there, "));
        answer(&mut nodes);
        let [one, two] = &mut nodes;
        assert_eq!(one.told("clear"), "mill0 removed");
        assert!(!one.links().contains("mill0"), "{}", one.links());
        one.run("ip link add mill0 type bridge");
        assert_eq!(one.meets(&[two]), "the interface mill0 belongs to another program: None");
        assert_eq!(one.told("clear"), "");
        assert!(one.links().contains("mill0"));
    });
}

#[test]
fn a_killed_process_leaves_addresses_and_a_gap_that_its_successor_closes() {
    with_two_nodes("a_killed_process_leaves_addresses_and_a_gap_that_its_successor_closes", |mut nodes| {
        meet(&mut nodes);
        answer(&mut nodes);
        let [one, two] = &mut nodes;
        let mut gaps = vec![];
        for _ in 0..5 {
            one.told(&format!("watch {}", two.inside()[0]));
            two.kill();
            for address in two.inside() {
                assert!(two.links().contains(&address), "{}", two.links());
            }
            two.start();
            two.meets(&[one]);
            assert_eq!(one.told(&format!("ping {}", two.inside()[0])), "answers");
            gaps.push(one.told("watched").parse::<u64>().unwrap());
        }
        println!("not heard while its process was killed and started again: {gaps:?} ms");
        answer(&mut nodes);
        let [one, two] = &mut nodes;
        two.kill();
        two.start();
        assert_eq!(two.told("clear"), "mill0 removed", "also by who has never carried it");
        assert!(!two.links().contains("mill0") && one.links().contains("mill0"));
    });
}
