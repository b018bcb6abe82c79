//! A network of machines on simulated time: everything that happens follows from its seed.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use mill_model::{SplitMix64, Timings};

use super::*;

mod chaos;
mod deaths;
mod doubts;
mod facts;
mod hostile;
mod machines;
mod overload;
mod splits;

/// Wait for the shared resource beyond which a datagram is dropped.
const QUEUE_MAX: Duration = secs(10);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn address(node: NodeId) -> SocketAddr {
    SocketAddr::new(Ipv4Addr::from(0x0a00_0000 + u32::try_from(node.0).unwrap()).into(), 4402)
}

#[derive(Debug, Clone)]
struct Packet {
    from: NodeId,
    to: NodeId,
    bytes: Vec<u8>,
}

#[derive(Debug)]
enum Event {
    Arrives(Packet),
    Wakes(NodeId),
}

struct Node {
    gossip: Swim,
    is_up: bool,
    is_paused: bool,
    /// Packets that arrived while the node was paused.
    socket: Vec<Packet>,
    wake: Option<Duration>,
    /// Everything it does comes up to this much later.
    lag: Duration,
}

/// One piece of news, and who had it when.
#[derive(Debug, Clone, PartialEq)]
struct ReceivedEvent {
    at: Duration,
    by: NodeId,
    news: PeerEvent,
}

struct Net {
    seed: u64,
    now: Duration,
    random: SplitMix64,
    cluster: BTreeMap<NodeId, SocketAddr>,
    nodes: BTreeMap<NodeId, Node>,
    events: BTreeMap<(Duration, u64), Event>,
    count: u64,
    /// Percent of datagrams that are lost, and that come twice.
    loss: u64,
    doubling: u64,
    /// Longest way; the shortest is a tenth of it.
    delay: Duration,
    /// Further time for each way between a node with an odd id and one with an even id.
    distance: Duration,
    /// Time that each datagram takes on a resource that all nodes share, such as a CPU or an uplink.
    cost: Duration,
    /// Time at which that resource has handled its queue.
    busy_until: Duration,
    /// Nodes that don't reach the others.
    island: BTreeSet<NodeId>,
    /// Two that don't reach each other.
    broken: Option<(NodeId, NodeId)>,
    heard: Vec<ReceivedEvent>,
    bytes: usize,
    /// Everything that was ever sent, if it is kept.
    tape: Option<Vec<Packet>>,
}

impl Net {
    /// Nodes 1 to `size` that have known each other for a while.
    fn new(size: u64, seed: u64) -> Self {
        let cluster = (1..=size).map(|id| (NodeId(id), address(NodeId(id)))).collect();
        let mut net = Self {
            seed,
            now: secs(1),
            random: SplitMix64(seed),
            cluster,
            nodes: BTreeMap::new(),
            events: BTreeMap::new(),
            count: 0,
            loss: 0,
            doubling: 0,
            delay: ms(2),
            distance: Duration::ZERO,
            cost: Duration::ZERO,
            busy_until: Duration::ZERO,
            island: BTreeSet::new(),
            broken: None,
            heard: vec![],
            bytes: 0,
            tape: None,
        };
        for id in 1..=size {
            net.idle(ms(20));
            net.start(NodeId(id));
        }
        net.run(secs(2));
        net.idle(secs(2));
        net
    }

    fn up_to(&mut self, most: Duration) -> Duration {
        most * u32::try_from(self.below(1000)).unwrap() / 1000
    }

    /// Runs for any time up to this.
    fn idle(&mut self, most: Duration) {
        let time = self.up_to(most);
        self.run(time);
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.number() % bound
    }

    fn any(&mut self) -> NodeId {
        NodeId(1 + self.below(self.cluster.len() as u64))
    }

    /// Starts a node, or starts it again: it has forgotten everything.
    fn start(&mut self, id: NodeId) {
        let gossip = Swim::new(id, Arc::new(Timings::default()), self.random.number());
        let node =
            Node { gossip, is_up: true, is_paused: false, socket: vec![], wake: None, lag: Duration::ZERO };
        self.nodes.insert(id, node);
        let cluster = self.cluster.clone();
        self.step(id, Input::Cluster(&cluster));
    }

    fn kill(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().is_up = false;
    }

    fn pause(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().is_paused = true;
    }

    /// Lets a node go on: its timer fires first, then it reads what came.
    fn wake(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.is_paused = false;
        let socket = std::mem::take(&mut node.socket);
        self.step(id, Input::Woken);
        for Packet { from, bytes, .. } in socket {
            self.step(id, Input::Datagram { from: address(from), bytes: &bytes });
        }
    }

    fn tell_facts(&mut self, id: NodeId, facts: &str) {
        self.step(id, Input::Facts(&Facts::new(facts.into()).unwrap()));
    }

    fn step(&mut self, id: NodeId, input: Input<'_>) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up) else { return };
        let output = node.gossip.step(self.now, input);
        node.wake = output.wake;
        if let Some(wake) = output.wake {
            assert!(wake > self.now, "seed {}: {id} spins", self.seed);
            let lag = node.lag;
            let late = self.up_to(lag);
            self.plan(wake + late, Event::Wakes(id));
        }
        self.heard.extend(output.news.into_iter().map(|news| ReceivedEvent { at: self.now, by: id, news }));
        for Datagram { to, bytes } in output.datagrams {
            assert!(bytes.len() <= DATAGRAM_BYTES_MAX);
            self.bytes += bytes.len();
            let to = *self.cluster.iter().find(|(_, address)| **address == to).unwrap().0;
            let packet = Packet { from: id, to, bytes };
            if let Some(tape) = &mut self.tape {
                tape.push(packet.clone());
            }
            if self.below(100) < self.doubling {
                self.send(packet.clone());
            }
            self.send(packet);
        }
    }

    fn send(&mut self, packet: Packet) {
        if self.below(100) < self.loss {
            return;
        }
        let lag = self.nodes.get(&packet.to).map_or(Duration::ZERO, |node| node.lag);
        let distance = self.distance * u32::from(packet.from.0 % 2 != packet.to.0 % 2);
        let way = distance + self.delay / 10 + self.up_to(self.delay * 9 / 10) + self.up_to(lag);
        if self.busy_until > self.now + QUEUE_MAX {
            return;
        }
        self.busy_until = self.busy_until.max(self.now) + self.cost;
        self.plan(self.busy_until + way, Event::Arrives(packet));
    }

    fn plan(&mut self, at: Duration, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            match event {
                Event::Arrives(packet) => self.arrive(packet),
                Event::Wakes(id) => {
                    let node = &self.nodes[&id];
                    if !node.is_paused && node.wake.is_some_and(|wake| wake <= at) {
                        self.step(id, Input::Woken);
                    }
                }
            }
        }
        self.now = end;
    }

    fn arrive(&mut self, packet: Packet) {
        let (from, to) = (packet.from, packet.to);
        let is_broken = self.broken == Some((from, to)) || self.broken == Some((to, from));
        if is_broken || self.island.contains(&from) != self.island.contains(&to) {
            return;
        }
        let Some(node) = self.nodes.get_mut(&packet.to) else { return };
        if node.is_paused {
            // a socket's buffer is finite
            if node.socket.len() < 200 {
                node.socket.push(packet);
            }
            return;
        }
        self.step(packet.to, Input::Datagram { from: address(packet.from), bytes: &packet.bytes });
    }

    /// Runs until something is so; returns how long that took.
    fn until(&mut self, what: &str, limit: Duration, is_so: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now;
        while !is_so(self) {
            assert!(
                self.now < start + limit,
                "seed {}: not in {limit:?}: {what}\n{}",
                self.seed,
                self.table()
            );
            self.run(ms(10));
        }
        self.now - start
    }

    /// Returns a table of the nodes that see others as not alive.
    fn table(&self) -> String {
        let seen = |id: &NodeId, node: &Node| {
            let odd = node.gossip.members().filter(|member| member.standing != Liveness::Alive);
            let odd: Vec<String> = odd.map(|m| format!("{} {:?}", m.node, m.standing)).collect();
            format!("{id} (up: {}) sees {}\n", node.is_up, odd.join(", "))
        };
        self.nodes.iter().map(|(id, node)| seen(id, node)).collect()
    }

    /// Returns true if every living node sees every other node in its real state.
    fn agrees(&self) -> bool {
        self.nodes.values().filter(|node| node.is_up).all(|node| {
            node.gossip.members().all(|member| {
                let is_up = self.nodes.get(&member.node).is_some_and(|node| node.is_up);
                member.standing == if is_up { Liveness::Alive } else { Liveness::Down }
            })
        })
    }

    /// Returns true if every living node has the latest facts of every other node.
    fn knows_facts(&self, facts: impl Fn(NodeId) -> String) -> bool {
        self.nodes.values().filter(|node| node.is_up).all(|node| {
            node.gossip.members().all(|member| member.facts.bytes() == facts(member.node).as_bytes())
        })
    }

    /// Returns the reports since `start` that a node is in the state `wanted`.
    fn since(&self, start: Duration, wanted: Liveness) -> Vec<(Duration, NodeId, NodeId)> {
        let heard = self.heard.iter().filter(|heard| heard.at >= start);
        heard
            .filter_map(|heard| match heard.news {
                PeerEvent::Standing { node, standing, .. } if standing == wanted => {
                    Some((heard.at - start, heard.by, node))
                }
                _ => None,
            })
            .collect()
    }
}

/// Median and longest.
fn spread(times: &mut [Duration]) -> String {
    times.sort();
    format!(
        "{:?} (median), {:?} (longest of {})",
        times[times.len() / 2],
        times[times.len() - 1],
        times.len()
    )
}
