//! Nodes that die: how soon it is known.

use super::*;

/// Kills one node; how long it took until each of the others suspected it, and held it for down.
fn death(size: u64, seed: u64, loss: u64) -> (Vec<Duration>, Vec<Duration>) {
    let mut net = Net::new(size, seed);
    // Early nodes suspect those that start later, which extends the timeouts for a while.
    net.run(ms(200 * size));
    net.loss = loss;
    let (victim, start) = (net.any(), net.now);
    net.kill(victim);
    net.until("a dead node is down", secs(10), Net::agrees);
    let times = |standing| {
        let news = net.since(start, standing).into_iter().filter(|(_, _, node)| *node == victim);
        news.map(|(at, _, _)| at).collect::<Vec<_>>()
    };
    (times(Liveness::Suspect), times(Liveness::Down))
}

#[test]
fn a_dead_node_is_suspected_by_all_in_a_second_and_down_in_three() {
    for (size, seeds) in [(2, 100), (3, 100), (5, 100), (20, 30), (100, 2)] {
        let (mut suspected, mut down) = (vec![], vec![]);
        for seed in 0..seeds {
            let times = death(size, seed, 0);
            suspected.extend(times.0);
            down.extend(times.1);
        }
        println!(
            "{size} nodes: suspected after {}, down after {}",
            spread(&mut suspected),
            spread(&mut down)
        );
        assert!(suspected.last() <= Some(&secs(1)));
        assert!(down.last() <= Some(&secs(3)));
        assert!(down.first() >= Some(&ms(2300)), "a pause of two seconds isn't a death");
    }
}

#[test]
fn a_lossy_network_delays_the_news_of_a_death_a_little() {
    for (size, seeds) in [(3, 100), (20, 30)] {
        let (mut suspected, mut down) = (vec![], vec![]);
        for seed in 0..seeds {
            let times = death(size, seed, 10);
            suspected.extend(times.0);
            down.extend(times.1);
        }
        println!(
            "{size} nodes, 10 % loss: suspected after {}, down after {}",
            spread(&mut suspected),
            spread(&mut down)
        );
        assert!(down.last() <= Some(&secs(8)));
    }
}

#[test]
fn several_that_die_at_once_are_all_found() {
    for seed in 0..20 {
        let mut net = Net::new(20, seed);
        (4..=9).for_each(|id| net.kill(NodeId(id)));
        let time = net.until("six of twenty are down", secs(6), Net::agrees);
        assert!(time > secs(2));
    }
}

#[test]
fn a_node_that_was_down_and_starts_again_is_alive_at_once() {
    for seed in 0..50 {
        let mut net = Net::new(5, seed);
        net.kill(NodeId(2));
        net.until("it is down", secs(4), Net::agrees);
        net.start(NodeId(2));
        let time = net.until("it is alive again", secs(1), Net::agrees);
        assert!(time <= ms(50), "seed {seed}: took {time:?}");
    }
}

#[test]
fn a_node_that_starts_learns_who_is_down() {
    for seed in 0..20 {
        let mut net = Net::new(5, seed);
        net.kill(NodeId(2));
        net.until("it is down", secs(4), Net::agrees);
        let start = net.now;
        net.start(NodeId(4));
        net.until("the new one knows too", secs(3), Net::agrees);
        let down = net.since(start, Liveness::Down);
        assert!(down.iter().all(|(_, by, node)| (by.0, node.0) == (4, 2)), "seed {seed}: {down:?}");
    }
}

#[test]
fn machines_that_always_run_late_still_find_a_death() {
    let mut times = vec![];
    for seed in 0..20 {
        let mut net = Net::new(5, seed);
        net.nodes.values_mut().for_each(|node| node.lag = ms(400));
        net.run(secs(10));
        let start = net.now;
        net.kill(NodeId(2));
        net.run(secs(30));
        let mut down = net.since(start, Liveness::Down).into_iter();
        let found: Vec<_> = down.by_ref().filter(|(_, _, node)| node.0 == 2).map(|(at, _, _)| at).collect();
        assert_eq!(found.len(), 4, "seed {seed}: {}", net.table());
        times.extend(found);
    }
    println!("where all is up to 0.4 s late: down after {}", spread(&mut times));
}

#[test]
fn three_nodes_at_rest_probe_little_more_than_their_neighbours() {
    let mut net = Net::new(3, 1);
    net.tape = Some(vec![]);
    net.run(secs(20));
    // Each node: 50 probes of its neighbour, 10 exchanges, at most 10 other probes, and an answer to each.
    let sent = net.tape.unwrap().len();
    assert!((3 * 2 * 58..=3 * 2 * 72).contains(&sent), "{sent}");
}
