//! Measures the cost of failure detection for a node in clusters of 3, 20 and 100: processor time and datagrams a
//! second, and the time until all other nodes know of a death.
//!
//! `cargo run --release -p mill-sim --example gossip [-- --long]`. The state machines are those of production. The
//! network and its time are simulated. Encryption and sockets are left out.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mill_gossip::{Input, Liveness, Output, Swim};
use mill_model::{NodeId, Timings};

type Outcome<T> = Result<T, Box<dyn Error>>;

const SIZES: [u64; 3] = [3, 20, 100];
/// Travel time of a datagram.
const WAY: Duration = Duration::from_millis(1);
/// Observation time of nodes that have found each other.
const WATCHED: Duration = Duration::from_secs(20);
/// Nodes that die, one after the other.
const DEATHS: u64 = 2;
const DEATHS_LONG: u64 = 20;
/// By then the others must know.
const KNOWN_WITHIN: Duration = Duration::from_secs(30);

fn main() -> Outcome<()> {
    let deaths = if std::env::args().any(|arg| arg == "--long") { DEATHS_LONG } else { DEATHS };
    for size in SIZES {
        let mut net = Net::of(size)?;
        net.run(WATCHED);
        (net.spent, net.datagrams, net.bytes) = (Duration::ZERO, 0, 0);
        net.run(WATCHED);
        let each = |total: u64| total / (size * WATCHED.as_secs());
        let (spent, datagrams, bytes) =
            (each(u64::try_from(net.spent.as_nanos())?), each(net.datagrams), each(net.bytes));
        let mut known = vec![];
        for number in 0..deaths {
            known.push(net.death(1 + number % size)?);
        }
        known.sort_unstable();
        let middle = known.get(known.len() / 2).copied().unwrap_or_default();
        let last = known.last().copied().unwrap_or_default();
        println!(
            "{size} nodes, each of them a second: {:.2?} of a core, {datagrams} datagrams, {bytes} bytes; all others know of a \
             death after {middle:.2?} at the median, {last:.2?} at worst of {deaths}",
            Duration::from_nanos(spent),
        );
    }
    Ok(())
}

enum Event {
    Arrives { from: SocketAddr, to: NodeId, bytes: Vec<u8> },
    Wakes(NodeId),
}

struct Net {
    now: Duration,
    cluster: BTreeMap<NodeId, SocketAddr>,
    nodes: BTreeMap<NodeId, Swim>,
    /// Requested wake-up time of each node. A new request replaces the earlier one.
    wakes: BTreeMap<NodeId, Duration>,
    /// By when and, of the same moment, by number.
    events: BTreeMap<(Duration, u64), Event>,
    count: u64,
    spent: Duration,
    datagrams: u64,
    bytes: u64,
}

impl Net {
    fn of(size: u64) -> Outcome<Self> {
        let address =
            |id: u64| Ok((NodeId(id), SocketAddr::new(Ipv4Addr::from(u32::try_from(id)?).into(), 4402)));
        let cluster = (1..=size).map(address).collect::<Outcome<BTreeMap<_, _>>>()?;
        let now = Duration::from_secs(1);
        let mut net = Self {
            now,
            cluster,
            nodes: BTreeMap::new(),
            wakes: BTreeMap::new(),
            events: BTreeMap::new(),
            count: 0,
            spent: Duration::ZERO,
            datagrams: 0,
            bytes: 0,
        };
        for id in 1..=size {
            net.start(NodeId(id));
            net.run(Duration::from_millis(7));
        }
        Ok(net)
    }

    fn start(&mut self, id: NodeId) {
        self.nodes.insert(id, Swim::new(id, Arc::new(Timings::default()), id.0));
        let cluster = self.cluster.clone();
        self.step(id, Input::Cluster(&cluster));
    }

    fn step(&mut self, id: NodeId, input: Input<'_>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let begun = Instant::now();
        let Output { datagrams, wake, .. } = node.step(self.now, input);
        self.spent += begun.elapsed();
        if let Some(wake) = wake.filter(|wake| self.wakes.insert(id, *wake) != Some(*wake)) {
            self.plan(wake, Event::Wakes(id));
        }
        let Some(from) = self.cluster.get(&id).copied() else { return };
        for datagram in datagrams {
            (self.datagrams, self.bytes) = (self.datagrams + 1, self.bytes + datagram.bytes.len() as u64);
            let to = self.cluster.iter().find(|(_, address)| **address == datagram.to).map(|(id, _)| *id);
            if let Some(to) = to {
                self.plan(self.now + WAY, Event::Arrives { from, to, bytes: datagram.bytes });
            }
        }
    }

    fn plan(&mut self, at: Duration, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= until) {
            let ((at, _), event) = next.remove_entry();
            self.now = self.now.max(at);
            match event {
                Event::Arrives { from, to, bytes } => self.step(to, Input::Datagram { from, bytes: &bytes }),
                Event::Wakes(id) if self.wakes.get(&id) == Some(&at) => self.step(id, Input::Woken),
                Event::Wakes(_) => {}
            }
        }
        self.now = until;
    }

    /// One dies, and comes again once all others know; how long that took them.
    fn death(&mut self, id: u64) -> Outcome<Duration> {
        let id = NodeId(id);
        let died = self.now;
        self.nodes.remove(&id);
        self.wakes.remove(&id);
        let is_down =
            |node: &Swim| node.members().any(|member| member.node == id && member.standing == Liveness::Down);
        while !self.nodes.values().all(is_down) {
            if self.now - died > KNOWN_WITHIN {
                return Err(format!("not all know that node {id} is down").into());
            }
            self.run(Duration::from_millis(10));
        }
        let known = self.now - died;
        self.start(id);
        self.run(WATCHED);
        Ok(known)
    }
}
