//! Tests members whose disk is reverted.

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::*;
use crate::{Change, Revert};

fn write_some(cluster: &mut Cluster) {
    (0..5).for_each(|number| assert!(cluster.propose(&number.to_string())));
    pass(cluster, 10);
}

fn pass(cluster: &mut Cluster, ticks: u32) {
    (0..ticks).for_each(|_| cluster.tick());
}

#[test]
fn reverted_follower_catches_up_and_does_not_vote_before() {
    let mut cluster = Cluster::new(4, &[1, 2, 3]);
    let leader = cluster.elect();
    let victim = leader % 3 + 1;
    let snapshot = cluster.node(victim).durable.clone();
    write_some(&mut cluster);
    cluster.node(victim).durable = snapshot;
    cluster.restart(victim);

    let (term, index) = cluster.machine(leader).log_end();
    let message = |kind, from| {
        let mut message = Message { from, to: victim, term, commit: index, ..Message::default() };
        message.set_msg_type(kind);
        message
    };
    cluster
        .machine(victim)
        .step(&message(MessageType::MsgHeartbeat, leader).write_to_bytes().unwrap())
        .unwrap();
    assert_eq!(cluster.machine(victim).revert(), Some(Revert::CatchingUp { index }));
    let request = Message {
        term: term + 1,
        log_term: term,
        index,
        context: b"CampaignTransfer".as_slice().into(),
        ..message(MessageType::MsgRequestVote, 6 - leader - victim)
    };
    cluster.machine(victim).step(&request.write_to_bytes().unwrap()).unwrap();
    assert_eq!(cluster.machine(victim).term(), term);

    pass(&mut cluster, 20);
    assert_eq!(cluster.machine(victim).revert(), None);
    assert_eq!(cluster.machine(victim).commit_index(), index);
}

#[test]
fn reverted_sole_voter_stops_leading_and_changes_no_other_log() {
    for is_learner_away in [false, true] {
        let mut cluster = Cluster::new(7, &[1]);
        cluster.elect();
        cluster.add(2, 7, InitialState::default());
        cluster.machine(1).change(&Change { add: [2].into(), ..Change::default() }).unwrap();
        pass(&mut cluster, 5);
        cluster.snapshot(1);
        pass(&mut cluster, 20);

        // Both boots begin with the same disk, and only their seeds differ.
        let snapshot = cluster.node(1).durable.clone();
        cluster.restart(1);
        cluster.elect();
        write_some(&mut cluster);
        let newer = cluster.machine(2).log_end();
        assert_eq!(newer, cluster.machine(1).log_end());
        cluster.truth.retain(|index, _| *index <= snapshot.hard_state.commit);
        cluster.node(1).durable = snapshot;
        cluster.restart(1);

        if is_learner_away {
            cluster.cut.insert(2);
            cluster.elect();
            write_some(&mut cluster);
            write_some(&mut cluster);
            cluster.cut.clear();
        }
        pass(&mut cluster, 100);
        assert_eq!(cluster.machine(1).revert(), Some(Revert::FollowerAhead { follower: 2 }));
        assert!(matches!(cluster.machine(2).revert(), Some(Revert::LeaderBehind { leader: 1, .. })));
        assert_eq!(cluster.machine(1).leader(), None);
        assert_eq!(cluster.machine(2).log_end(), newer);
    }
}

#[test]
fn terms_of_a_sole_voters_log_never_decrease() {
    let mut cluster = Cluster::new(7, &[1]);
    cluster.elect();
    write_some(&mut cluster);
    let first_term = cluster.machine(1).term();
    for _ in 0..10 {
        let last_term = cluster.machine(1).log_end().0;
        cluster.node(1).durable.hard_state.term = first_term;
        cluster.restart(1);
        cluster.elect();
        assert!(cluster.machine(1).term() > last_term);
        pass(&mut cluster, 2);
    }
}
