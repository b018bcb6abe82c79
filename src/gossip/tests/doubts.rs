//! Nodes that live, and look as if they didn't.

use super::*;

#[test]
fn a_network_that_loses_a_tenth_marks_nobody_down() {
    for (size, seeds) in [(2, 20), (3, 20), (20, 10)] {
        let mut suspicions = 0;
        for seed in 0..seeds {
            let mut net = Net::new(size, seed);
            (net.loss, net.doubling, net.delay) = (10, 5, ms(40));
            let start = net.now;
            net.run(secs(60));
            assert_eq!(net.since(start, Liveness::Down), [], "seed {seed}, {size} nodes");
            suspicions += net.since(start, Liveness::Suspect).len();
        }
        println!("{size} nodes: {suspicions} suspicions in {seeds} minutes");
    }
}

#[test]
fn a_pause_of_two_seconds_is_no_death_and_declares_none() {
    for size in [2, 3, 20] {
        for seed in 0..50 {
            let mut net = Net::new(size, seed);
            let (sleeper, start) = (net.any(), net.now);
            net.pause(sleeper);
            net.run(ms(2200));
            net.wake(sleeper);
            net.until("all is well again", ms(100), Net::agrees);
            net.run(secs(5));
            assert_eq!(net.since(start, Liveness::Down), [], "seed {seed}, {size} nodes");
            let accused = net.since(start, Liveness::Suspect);
            assert!(accused.iter().all(|(_, _, node)| *node == sleeper), "seed {seed}: {accused:?}");
        }
    }
}

#[test]
fn one_that_wakes_after_an_hour_declares_nobody_down() {
    for seed in 0..3 {
        let mut net = Net::new(5, seed);
        net.pause(NodeId(3));
        net.run(secs(3600));
        let start = net.now;
        net.wake(NodeId(3));
        let time = net.until("it is back", secs(1), Net::agrees);
        assert!(time <= ms(50), "took {time:?}");
        net.run(secs(10));
        assert_eq!(net.since(start, Liveness::Down), []);
        assert_eq!(net.since(start, Liveness::Suspect), []);
    }
}

#[test]
fn a_whole_cluster_that_pauses_suspects_nobody() {
    for seed in 0..20 {
        let mut net = Net::new(5, seed);
        let start = net.now;
        (1..=5).for_each(|id| net.pause(NodeId(id)));
        net.run(secs(60));
        (1..=5).for_each(|id| net.wake(NodeId(id)));
        net.run(secs(5));
        assert_eq!(net.since(start, Liveness::Suspect), []);
    }
}

#[test]
fn a_node_that_does_everything_late_is_not_down_and_takes_nobody_down() {
    for size in [3, 20] {
        for seed in 0..10 {
            let mut net = Net::new(size, seed);
            let (slow, start) = (net.any(), net.now);
            net.nodes.get_mut(&slow).unwrap().lag = ms(700);
            net.run(secs(60));
            assert_eq!(net.since(start, Liveness::Down), [], "seed {seed}, {size} nodes");
            let accused = net.since(start, Liveness::Suspect);
            let others = accused.iter().filter(|(_, _, node)| *node != slow).count();
            println!(
                "{size} nodes, seed {seed}: the slow one was suspected {} times, others {others} times",
                accused.len() - others
            );
        }
    }
}

#[test]
fn a_cluster_around_the_world_suspects_nobody() {
    for seed in 0..10 {
        let mut net = Net::new(7, seed);
        net.run(secs(1));
        net.delay = ms(140);
        let start = net.now;
        net.run(secs(60));
        assert_eq!(net.since(start, Liveness::Suspect), []);
    }
}

#[test]
fn two_that_do_not_reach_each_other_are_vouched_for_by_the_rest() {
    for seed in 0..20 {
        let mut net = Net::new(4, seed);
        let start = net.now;
        net.broken = Some((NodeId(1), NodeId(2)));
        net.run(secs(30));
        assert_eq!(net.since(start, Liveness::Suspect), []);
    }
}

#[test]
fn timeouts_grow_under_load_and_recover_afterwards() {
    for seed in 0..5 {
        let mut net = Net::new(20, seed);
        let start = net.now;
        net.delay = ms(1500);
        net.run(secs(10));
        net.pause(NodeId(7));
        net.run(secs(10));
        net.wake(NodeId(7));
        net.delay = ms(2);
        net.run(secs(60));
        assert_eq!(net.since(start, Liveness::Down), [], "seed {seed}");
        net.kill(NodeId(7));
        net.until("a dead node is down", secs(3), Net::agrees);
    }
}

#[test]
fn distance_is_measured_and_is_no_congestion() {
    for seed in 0..10 {
        let mut net = Net::new(5, seed);
        net.distance = ms(200);
        let start = net.now;
        net.run(secs(90));
        assert_eq!(net.since(start, Liveness::Down), [], "seed {seed}");

        let settled = net.now;
        net.run(secs(60));
        assert_eq!(net.since(settled, Liveness::Suspect), [], "seed {seed}");
        assert!(net.nodes.values().all(|node| node.gossip.congestion_factor() == 1), "seed {seed}");
        let measured = |to: u64| {
            net.heard.iter().rev().find_map(|heard| match heard.news {
                PeerEvent::RoundTrip { node, time } if (heard.by.0, node.0) == (1, to) => Some(time),
                _ => None,
            })
        };
        assert!(
            (ms(400)..ms(410)).contains(&measured(2).unwrap()) && measured(3).unwrap() < ms(4),
            "seed {seed}"
        );
    }
}
