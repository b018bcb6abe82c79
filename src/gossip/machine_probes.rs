//! Tells a silent daemon from an unreachable machine, by probing the node's data plane.
//!
//! Every node probes the machines that it suspects or considers down. A probe lists the allocs that should run there,
//! and the reply lists those that don't. A healthy cluster sends no probes.
//!
//! # Why
//! - **Replicas aren't probed directly.** Workers have no port, and MariaDB blocks a host after 100 aborted connections.
//! - **Probes aren't encrypted with the cluster key,** because a node without a daemon can't follow a key rotation. The
//!   mesh encrypts them. Without one, a reply still needs the probe's nonce, is smaller than the probe, and contains
//!   nothing that the probe didn't.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_model::outage::{Outage, Outages, Reachability};
use mill_model::{AllocId, NodeId, SplitMix64};
use mill_protos::v1;
use prost::Message as _;

use crate::{Liveness, Swim};

/// UDP port at which the data plane answers.
pub const PORT: u16 = 4401;

/// Allocs in one probe. Their checksums fit into [`crate::DATAGRAM_BYTES_MAX`].
const ALLOCS_PER_PROBE: usize = 256;

/// Least time between probes. It is below `gossip_round`, so that every round sends one: nine before a verdict.
/// Congestion extends it like the timeouts, which keeps that number.
const INTERVAL: Duration = Duration::from_millis(150);

/// Time between probes of an unreachable machine, which may stay so for weeks.
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a reply is ignored. It bounds the open probes.
const REPLY_DEADLINE: Duration = Duration::from_secs(15);

/// Probes the machines of silent nodes. It uses the clock and timeouts of a [`Swim`], and needs no timer of its own.
#[derive(Debug)]
pub struct MachineProbes {
    random: SplitMix64,
    targets: BTreeMap<NodeId, Target>,
}

#[derive(Debug, Default)]
struct Target {
    /// Time of the last reply, or of the first probe.
    silent_since: Duration,
    next_probe_at: Duration,
    /// Probes without a reply, by nonce.
    open: BTreeMap<u64, OpenProbe>,
    outage: Option<Outage>,
}

#[derive(Debug)]
struct OpenProbe {
    sent_at: Duration,
    allocs: Vec<AllocId>,
}

impl MachineProbes {
    pub const fn new(seed: u64) -> Self {
        Self { random: SplitMix64(seed), targets: BTreeMap::new() }
    }

    /// Returns the probes to send. Call it after each [`Swim::step`]. `allocs_on` lists the allocs that should have a
    /// running container.
    #[must_use = "a machine that isn't probed counts as unreachable"]
    pub fn step(
        &mut self,
        swim: &Swim,
        allocs_on: impl Fn(NodeId) -> Vec<AllocId>,
    ) -> Vec<(NodeId, Vec<u8>)> {
        let now = swim.running_time();
        let mut known = std::mem::take(&mut self.targets);
        let mut probes = vec![];
        for member in swim.members().filter(|member| member.standing != Liveness::Alive) {
            let node = member.node;
            let mut target =
                known.remove(&node).unwrap_or_else(|| Target { silent_since: now, ..Target::default() });
            target.check_timeouts(swim, member.standing);
            if now >= target.next_probe_at {
                let interval = if target.is_unreachable() { UNREACHABLE_INTERVAL } else { interval(swim) };
                target.next_probe_at = now + interval;
                let datagrams = target.probe(node, &allocs_on(node), now, &mut self.random);
                probes.extend(datagrams.into_iter().map(|bytes| (node, bytes)));
            }
            self.targets.insert(node, target);
        }
        probes
    }

    /// Processes a reply. Anything else is ignored.
    pub fn receive(&mut self, swim: &Swim, datagram: &[u8]) {
        let Ok(reply) = v1::MachineProbeReply::decode(datagram) else { return };
        for target in self.targets.values_mut() {
            let Some(probe) = target.open.remove(&reply.nonce) else { continue };
            target.silent_since = swim.running_time();
            target.next_probe_at = target.next_probe_at.min(target.silent_since + interval(swim));
            let outage = target.outage.get_or_insert_with(|| Reachability::Up.into());
            outage.machine = Reachability::Up;
            for alloc in probe.allocs {
                if reply.exited.contains(&checksum(&alloc)) {
                    outage.exited.insert(alloc);
                } else {
                    outage.exited.remove(&alloc);
                }
            }
        }
    }

    pub fn outages(&self) -> Outages {
        self.targets.iter().filter_map(|(node, target)| Some((*node, target.outage.clone()?))).collect()
    }
}

/// Returns the reply of `node`, or `None` if the datagram isn't a probe for it. `running` is `None` if the containers
/// can't be listed. They then count as running.
pub fn reply(datagram: &[u8], node: NodeId, running: Option<&BTreeSet<AllocId>>) -> Option<Vec<u8>> {
    let probe = v1::MachineProbe::decode(datagram).ok().filter(|probe| probe.to == node.0)?;
    let exited = running.map_or_else(Vec::new, |running| {
        let running: BTreeSet<u32> = running.iter().map(checksum).collect();
        probe.allocs.into_iter().filter(|alloc| !running.contains(alloc)).collect()
    });
    Some(v1::MachineProbeReply { nonce: probe.nonce, exited }.encode_to_vec())
}

impl Target {
    fn is_unreachable(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.machine == Reachability::Unreachable)
    }

    fn check_timeouts(&mut self, swim: &Swim, daemon: Liveness) {
        let silence = swim.running_time().saturating_sub(self.silent_since);
        // Timeouts can grow, but only a reply may undo a verdict.
        if self.is_unreachable() || silence < swim.probe_timeout() {
            return;
        }
        let is_gone = daemon == Liveness::Down && silence >= swim.suspicion_timeout();
        let machine = if is_gone { Reachability::Unreachable } else { Reachability::Suspect };
        self.outage.get_or_insert_with(|| machine.into()).machine = machine;
    }

    fn probe(
        &mut self,
        node: NodeId,
        allocs: &[AllocId],
        now: Duration,
        random: &mut SplitMix64,
    ) -> Vec<Vec<u8>> {
        self.open.retain(|_, probe| now < probe.sent_at + REPLY_DEADLINE);
        let mut encode = |allocs: &[AllocId]| {
            let nonce = random.number();
            self.open.insert(nonce, OpenProbe { sent_at: now, allocs: allocs.to_vec() });
            v1::MachineProbe { to: node.0, nonce, allocs: allocs.iter().map(checksum).collect() }
                .encode_to_vec()
        };
        if allocs.is_empty() {
            vec![encode(&[])]
        } else {
            allocs.chunks(ALLOCS_PER_PROBE).map(encode).collect()
        }
    }
}

fn interval(swim: &Swim) -> Duration {
    INTERVAL * swim.congestion_factor()
}

fn checksum(alloc: &AllocId) -> u32 {
    crc32fast::hash(alloc.as_str().as_bytes())
}
