//! Tests machine probes together with gossip: node 1 watches node 3.

use mill_model::AllocId;
use mill_model::outage::{Outage, Reachability};

use super::*;
use crate::machine_probes::{MachineProbes, reply};

const OBSERVER: NodeId = NodeId(1);
const TARGET: NodeId = NodeId(3);

struct ProbedNet {
    net: Net,
    probes: MachineProbes,
    allocs: Vec<AllocId>,
    running: BTreeSet<AllocId>,
    is_plane_up: bool,
}

impl ProbedNet {
    fn new(seed: u64, allocs: usize) -> Self {
        let allocs: Vec<AllocId> =
            (0..allocs).map(|number| format!("web{number}-7k2f").parse().unwrap()).collect();
        let running = allocs.iter().cloned().collect();
        Self { net: Net::new(3, seed), probes: MachineProbes::new(seed), allocs, running, is_plane_up: true }
    }

    /// Returns the states that the machine went through.
    fn run(&mut self, time: Duration) -> Vec<Reachability> {
        let end = self.net.now + time;
        let mut states = vec![];
        while self.net.now < end {
            self.net.run(ms(10));
            for (_, probe) in self.probes.step(&self.net.nodes[&OBSERVER].gossip, |_| self.allocs.clone()) {
                assert!(probe.len() <= DATAGRAM_BYTES_MAX);
                let is_lost = self.net.below(100) < 2 * self.net.loss || !self.is_plane_up;
                if !is_lost && let Some(reply) = reply(&probe, TARGET, Some(&self.running)) {
                    self.probes.receive(&self.net.nodes[&OBSERVER].gossip, &reply);
                }
            }
            states.extend(self.probes.outages().get(&TARGET).map(|outage| outage.machine));
        }
        states.dedup();
        states
    }
}

#[test]
fn machine_without_a_daemon_is_up_and_reports_exited_containers() {
    let mut probed = ProbedNet::new(1, 600);
    probed.net.kill(TARGET);
    assert_eq!(probed.run(secs(10)), [Reachability::Up]);
    let exited = probed.allocs[500].clone();
    probed.running.remove(&exited);
    probed.run(ms(500));
    assert_eq!(
        probed.probes.outages()[&TARGET],
        Outage { machine: Reachability::Up, exited: [exited].into() }
    );
    probed.net.start(TARGET);
    probed.run(ms(500));
    assert!(probed.probes.outages().is_empty());
}

#[test]
fn dead_machine_is_unreachable_within_three_seconds_and_can_return_without_a_daemon() {
    for seed in 0..50 {
        let mut probed = ProbedNet::new(seed, 0);
        probed.net.kill(TARGET);
        probed.is_plane_up = false;
        assert_eq!(probed.run(secs(3)), [Reachability::Suspect, Reachability::Unreachable], "seed {seed}");
        probed.is_plane_up = true;
        assert_eq!(probed.run(secs(5)).last(), Some(&Reachability::Up), "seed {seed}");
    }
}

#[test]
fn stalls_short_outages_and_loss_make_no_machine_unreachable() {
    for seed in 0..100 {
        let mut probed = ProbedNet::new(seed, 3);
        probed.net.loss = probed.net.below(16);
        let mut states = probed.run(secs(10));
        probed.net.pause(TARGET);
        let stall = probed.net.up_to(secs(45));
        states.extend(probed.run(stall));
        probed.net.wake(TARGET);
        states.extend(probed.run(secs(2)));
        probed.net.island.insert(TARGET);
        probed.is_plane_up = false;
        let outage = probed.net.up_to(ms(1500));
        states.extend(probed.run(outage));
        probed.net.island.clear();
        probed.is_plane_up = true;
        states.extend(probed.run(secs(10)));
        assert!(!states.contains(&Reachability::Unreachable), "seed {seed}: {states:?}");
    }
}

#[test]
fn node_timeout_delays_the_verdict_but_not_the_suspicion() {
    let mut probed = ProbedNet::new(1, 0);
    probed.net.nodes.values_mut().for_each(|node| node.gossip.set_min_node_timeout(secs(20)));
    probed.net.kill(TARGET);
    probed.is_plane_up = false;
    assert_eq!(probed.run(secs(2)), [Reachability::Suspect]);
    assert_eq!(probed.run(secs(17)), [Reachability::Suspect]);
    assert_eq!(probed.run(secs(2)).last(), Some(&Reachability::Unreachable));
}

/// Nodes of different versions exchange these bytes.
#[test]
fn probe_format_is_stable_and_only_probes_for_this_node_are_answered() {
    let probe = b"\x08\x03\x11\x01\0\0\0\0\0\0\0\x1a\x08\x83\x15\x8b\x06\xaa\xbb\xcc\xdd";
    let running = ["web-7k2f".parse().unwrap()].into();
    let answer = reply(probe, TARGET, Some(&running)).unwrap();
    assert_eq!(answer, b"\x11\x01\0\0\0\0\0\0\0\x1a\x04\xaa\xbb\xcc\xdd");
    assert_eq!(reply(probe, TARGET, None).unwrap(), b"\x11\x01\0\0\0\0\0\0\0");
    assert_eq!(reply(probe, OBSERVER, None), None);
    assert_eq!(reply(&answer, TARGET, None), None);
}
