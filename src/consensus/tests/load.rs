//! Tests large and overloaded clusters.

use super::*;

#[test]
fn many_learners_get_a_single_write_at_once_and_a_burst_in_one_batch() {
    for (congestion_factor, ticks) in [(1, 3), (8, 9)] {
        burst_reaches_learners(congestion_factor, ticks);
    }
}

fn burst_reaches_learners(congestion_factor: u32, ticks: usize) {
    let mut cluster = Cluster::new(1, &[]);
    let members = Membership { learners: (4..=10).collect(), ..voters(&[1, 2, 3]) };
    for id in 1..=10 {
        let hard_state = HardState { term: 1, vote: 0, commit: 1 };
        cluster.add(id, 1, InitialState { hard_state, mark: Some(first_mark(&members)), entries: vec![] });
    }
    let leader = cluster.elect();
    cluster.machine(leader).set_congestion_factor(congestion_factor);
    (0..20).for_each(|_| cluster.tick());
    for _ in 0..50 {
        assert!(cluster.propose("write"));
        cluster.settle();
    }
    assert_eq!([1, 2, 3, 10].map(|id| cluster.commands(id).len()), [50, 50, 50, 1]);
    let tick_until = |cluster: &mut Cluster, count| {
        (1..=ticks).find(|_| {
            cluster.tick();
            cluster.commands(10).len() == count
        })
    };
    assert!(tick_until(&mut cluster, 50).is_some());
    assert!(cluster.propose("write"));
    cluster.settle();
    assert_eq!(tick_until(&mut cluster, 51), Some(ticks));
}

#[test]
fn extended_election_timeout_delays_an_election_but_does_not_prevent_it() {
    let mut cluster = Cluster::new(1, &[1, 2, 3]);
    let leader = cluster.elect();
    (1..=3).for_each(|id| cluster.machine(id).set_congestion_factor(8));
    cluster.cut.insert(leader);
    (0..50).for_each(|_| cluster.tick());
    assert!((1..=3).all(|id| cluster.machine(id).leader() == Some(leader)));
    assert_ne!(cluster.elect(), leader);
}
