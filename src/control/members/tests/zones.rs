//! Tests how the voters spread over zones.

use super::*;

/// Each letter is the zone of a manager. All have joined before they get their labels.
fn labelled(zones: &str) -> World {
    let mut world = World::of(zones.len() as u64);
    for (id, zone) in (1..).zip(zones.chars()) {
        label(&mut world, id, zone);
    }
    world
}

fn label(world: &mut World, id: u64, zone: char) {
    let set = [("zone".parse().unwrap(), zone.to_string().parse().unwrap())].into();
    assert!(world.apply(Command::LabelNode { node: NodeId(id), set, unset: vec![] }));
}

#[test]
fn no_zone_keeps_the_majority_if_the_managers_allow_it() {
    for (zones, voters) in
        [("aabc", &[1, 3, 4][..]), ("aaabbc", &[1, 2, 4, 5, 6]), ("aaaaabbc", &[1, 2, 6, 7, 8])]
    {
        let mut world = labelled(zones);
        world.settle();
        assert_eq!(world.members.voters, ids(voters), "{zones}");
    }
}

#[test]
fn labels_from_before_an_upgrade_move_no_voter_until_a_rebalance() {
    let mut world = labelled("aabc");
    world.cluster.balances_voters = false;
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]));

    assert!(world.apply(Command::BeginRebalance { after_return: false }));
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 3, 4]));
}

#[test]
fn further_managers_in_one_zone_get_no_vote() {
    let mut world = labelled("abc");
    for _ in 0..2 {
        let id = world.join(Roles::Both);
        label(&mut world, id, 'a');
    }
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]));

    for drains in [true, false] {
        assert!(world.apply(Command::DrainNode { node: NodeId(3), drains }));
        world.settle();
    }
    assert_eq!(world.members.voters, ids(&[1, 2, 3]), "after a drain");

    world.fails(3);
    world.minute();
    world.down.clear();
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]), "after an outage");
}

#[test]
fn zone_that_returns_gets_its_seat_back() {
    let mut world = labelled("abca");
    world.fails(3);
    world.minute();
    assert_eq!(world.members.voters, ids(&[1, 2, 4]));

    world.down.clear();
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]));
}
