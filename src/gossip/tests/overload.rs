//! Fifty nodes that share a resource which handles only a few times their usual datagrams.

use super::*;

/// Fifty nodes at rest send about 550 datagrams per second, so this allows four times as many.
const COST: Duration = Duration::from_micros(450);

fn overloaded(seed: u64) -> Net {
    let mut net = Net::new(50, seed);
    net.run(secs(20));
    net.cost = COST;
    net
}

/// Stalls five nodes at a time, each for up to two seconds.
fn run_with_stalls(net: &mut Net, time: Duration) {
    let end = net.now + time;
    while net.now < end {
        let stalled: BTreeSet<NodeId> = (0..5).map(|_| net.any()).collect();
        stalled.iter().for_each(|node| net.pause(*node));
        net.idle(secs(2));
        stalled.iter().for_each(|node| net.wake(*node));
    }
}

#[test]
fn suspicions_do_not_feed_an_overload() {
    for seed in 0..2 {
        let mut net = overloaded(seed);
        let start = net.now;
        run_with_stalls(&mut net, secs(40));
        assert_eq!(net.since(start, Liveness::Down).len(), 0, "seed {seed}");
        net.until("the queue is empty", secs(10), |net| net.busy_until <= net.now && net.agrees());
    }
}

#[test]
fn bursts_of_other_work_take_nobody_down() {
    for seed in 0..2 {
        let mut net = overloaded(seed);
        let start = net.now;
        for _ in 0..5 {
            net.busy_until = net.busy_until.max(net.now) + secs(1);
            net.run(secs(6));
        }
        assert_eq!(net.since(start, Liveness::Down).len(), 0, "seed {seed}");
    }
}

#[test]
fn a_death_is_found_during_an_overload() {
    let mut net = overloaded(3);
    run_with_stalls(&mut net, secs(15));
    let start = net.now;
    net.kill(NodeId(7));
    run_with_stalls(&mut net, secs(30));
    let down = net.since(start, Liveness::Down);
    assert!(down.iter().all(|(_, _, node)| *node == NodeId(7)));
    assert_eq!(down.len(), 49);
}
