//! Tracks which other nodes are up and the facts that they report about themselves, by SWIM over UDP.
//!
//! - owns: the port for gossip, and this node's part in the protocol
//! - messages from: other nodes, the published state (the members of the cluster), its clock
//! - fails when: the port can't be opened, or there is no randomness
//! - restarted by: the node's root, without limit; it then starts anew, and assumes that all nodes are up until it
//!   knows better
//!
//! [`mill_gossip`] makes the decisions. Datagrams are sealed with the cluster's key. A sender without the key can
//! neither read them nor be accepted.

mod machines;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_network::net::{Datagrams, ListenAddress, Net};
use mill_drivers_pki::seal::{DatagramSeal, SEALING_BYTES};
use mill_drivers_system::random::Random;
use mill_fsm::level::LEVEL;
use mill_gossip::machine_probes::{self, MachineProbes};
use mill_gossip::{DATAGRAM_BYTES_MAX, Facts, Input, Liveness, Output, PeerEvent, Swim as Machine};
use mill_model::NodeId;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::channels::{GossipFacts, PeerHealth, PeerMap};
use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::raft::{PublishedState, Unreachable};

/// Port on which every node listens for gossip (docs/architecture.md).
pub const PORT: u16 = 4402;

/// Messages to the gossip actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// A datagram has come.
    Heard { from: SocketAddr, datagram: Vec<u8> },
    /// The time has come that the machine asked for.
    Woken,
    /// The state has changed, so that other nodes may belong to the cluster, or this node's facts have.
    Changed,
    /// Nothing comes from the port any more.
    Deaf(Result<std::io::Error, TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    pub net: Arc<dyn Net>,
    /// Address at which other nodes reach this node.
    pub at: ListenAddress,
    pub node: NodeId,
    /// Seal for datagrams that only the cluster can open.
    pub seal: watch::Receiver<DatagramSeal>,
    /// Random source for nonces and for the choice of the next node to ask.
    pub random: Arc<dyn Random>,
    /// The state, which says who belongs to the cluster, and where it is told who of them is down.
    pub published: PublishedState,
    /// Channel that publishes the health of the other nodes.
    pub seen: watch::Sender<PeerMap>,
}

/// Nodes out of reach that a node reports. With more, the fault is its own, and a few say so as well.
const UNREACHED_TOLD: usize = 4;

/// Keeps up with the others.
pub struct Gossip {
    args: Args,
    machine: Machine,
    probes: MachineProbes,
    socket: Arc<dyn Datagrams>,
    begun: Instant,
    /// The time that the machine has asked for, and the timer for it.
    wake: Option<(Duration, TimerHandle)>,
    refused: u64,
    /// Facts that this node has reported about itself.
    told: Option<GossipFacts>,
    _listening: TaskHandle,
}

impl Actor for Gossip {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let socket = args.net.datagrams(args.at).await.map_err(Crash::external)?;
        let (here, ear) = (ctx.address(), Arc::clone(&socket));
        let listen = async move {
            let mut buffer = [0; DATAGRAM_BYTES_MAX + SEALING_BYTES + 1];
            loop {
                let (length, from) = match ear.receive(&mut buffer).await {
                    Ok(received) => received,
                    // The error belongs to an earlier datagram: no process listens at its destination.
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => continue,
                    Err(error) => return error,
                };
                let datagram = buffer.get(..length).unwrap_or_default().to_vec();
                // One more that is lost.
                let _ = here.try_tell(Msg::Heard { from, datagram });
            }
        };
        args.seen.send_replace(PeerMap::default());
        args.published.down.send_replace(Arc::default());
        ctx.watch(args.published.known.subscribe(), || Msg::Changed);
        ctx.watch(args.published.is_runtime_silent.subscribe(), || Msg::Changed);
        let mut state = Self {
            machine: Machine::new(args.node, Arc::clone(ctx.timings()), args.random.number()?),
            probes: MachineProbes::new(args.random.number()?),
            socket,
            begun: Instant::now(),
            wake: None,
            refused: 0,
            told: None,
            _listening: ctx.spawn_task("listen", listen, Msg::Deaf),
            args,
        };
        state.changed(ctx).await?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Heard { from, datagram } => self.heard(ctx, from, datagram).await,
            Msg::Woken => {
                self.wake = None;
                self.step(ctx, Input::Woken).await
            }
            Msg::Changed => self.changed(ctx).await,
            Msg::Deaf(error) => Err(Crash::external(error?)),
        }
    }

    fn observe(&self) -> Value {
        let seen = self.args.seen.borrow();
        let count = |standing| seen.values().filter(|peer| peer.standing == standing).count();
        json!({
            "alive": count(Liveness::Alive),
            "suspect": count(Liveness::Suspect),
            "down": count(Liveness::Down),
            "slowness": self.machine.local_health(),
            "node_timeout_ms": self.machine.node_timeout().as_millis(),
            "refused": self.refused,
        })
    }
}

impl Gossip {
    async fn heard(
        &mut self,
        ctx: &ActorContext<Self>,
        from: SocketAddr,
        datagram: Vec<u8>,
    ) -> Result<(), Crash> {
        if from.port() == machine_probes::PORT {
            self.probes.receive(&self.machine, &datagram);
            self.publish_outages();
            return Ok(());
        }
        let opened = self.args.seal.borrow().open(datagram);
        let Some(bytes) = opened else {
            self.refused += 1;
            return Ok(());
        };
        self.step(ctx, Input::Datagram { from, bytes: &bytes }).await
    }

    /// The cluster's nodes are those that the state has.
    async fn changed(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let published = self.args.published.known.subscribe();
        let nodes: BTreeMap<NodeId, SocketAddr> = {
            let cluster = published.borrow();
            self.machine
                .set_min_node_timeout(Duration::from_secs(cluster.settings.node_timeout_seconds.into()));
            let at = |node: &mill_fsm::Node| SocketAddr::new(node.address(), PORT);
            cluster.nodes.iter().map(|(id, node)| (*id, at(node))).collect()
        };
        self.step(ctx, Input::Cluster(&nodes)).await?;
        self.tell(|seen| {
            seen.retain(|node, _| nodes.contains_key(node));
        });
        self.tell_facts(ctx).await
    }

    /// Reports this node's facts to the others if they have changed.
    async fn tell_facts(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let unreached = {
            let seen = self.args.seen.borrow();
            let apart = seen.iter().filter(|(_, peer)| !peer.is_direct && peer.standing != Liveness::Down);
            apart.map(|(node, _)| *node).take(UNREACHED_TOLD).collect()
        };
        let mesh = self.args.published.known.borrow().mesh_digest();
        let is_runtime_silent = *self.args.published.is_runtime_silent.borrow();
        let facts = GossipFacts { level: LEVEL, mesh, unreached, is_runtime_silent };
        if self.told.as_ref() == Some(&facts) {
            return Ok(());
        }
        let bytes = Facts::new(serde_json::to_vec(&facts)?)?;
        self.told = Some(facts);
        let output = self.machine.step(self.begun.elapsed(), Input::Facts(&bytes));
        self.carry_out(ctx, output).await
    }

    async fn step(&mut self, ctx: &ActorContext<Self>, input: Input<'_>) -> Result<(), Crash> {
        let output = self.machine.step(self.begun.elapsed(), input);
        let changes_facts = output.news.iter().any(|news| !matches!(news, PeerEvent::Facts { .. }));
        self.carry_out(ctx, output).await?;
        if changes_facts { self.tell_facts(ctx).await } else { Ok(()) }
    }

    async fn carry_out(&mut self, ctx: &ActorContext<Self>, output: Output) -> Result<(), Crash> {
        let now = self.begun.elapsed();
        let Output { datagrams, news, refused, wake } = output;
        if let Some(refused) = refused {
            self.refused += 1;
            debug!(%refused, "gossip is passed over");
        }
        for datagram in datagrams {
            let sealed = self.args.seal.borrow().seal(&*self.args.random, &datagram.bytes)?;
            if let Err(error) = self.socket.send(datagram.to, &sealed).await {
                debug!(to = %datagram.to, %error, "gossip can't be sent");
            }
        }
        self.probe_machines().await;
        if !news.is_empty() {
            self.tell(|seen| news.into_iter().for_each(|news| learn(seen, news)));
        }
        if self.wake.as_ref().map(|(at, _)| *at) != wake {
            self.wake = wake.map(|at| (at, ctx.send_after(at.saturating_sub(now), Msg::Woken)));
        }
        Ok(())
    }

    /// Publishes what has changed of how the others are.
    fn tell(&self, change: impl FnOnce(&mut BTreeMap<NodeId, PeerHealth>)) {
        self.args.seen.send_if_modified(|seen| {
            let mut now = BTreeMap::clone(seen);
            change(&mut now);
            let differs = now != **seen;
            *seen = Arc::new(now);
            differs
        });
        let seen = Arc::clone(&self.args.seen.borrow());
        let says = |peer: &PeerHealth| {
            let is_silent = peer.told.as_ref().is_some_and(|told| told.is_runtime_silent);
            is_silent && peer.standing != Liveness::Down
        };
        let silent: BTreeSet<NodeId> =
            seen.iter().filter(|(_, peer)| says(peer)).map(|(node, _)| *node).collect();
        self.args.published.silent_runtimes.send_if_modified(|known| {
            let differs = **known != silent;
            *known = Arc::new(silent);
            differs
        });
        let down = seen.iter().filter(|(_, peer)| peer.standing == Liveness::Down);
        let away = |peer: &PeerHealth| Unreachable { since: peer.since, was_heard: peer.told.is_some() };
        let down: BTreeMap<NodeId, Unreachable> = down.map(|(node, peer)| (*node, away(peer))).collect();
        self.args.published.down.send_if_modified(|known| {
            let differs = **known != down;
            *known = Arc::new(down);
            differs
        });
    }
}

fn learn(seen: &mut BTreeMap<NodeId, PeerHealth>, news: PeerEvent) {
    let new = || PeerHealth {
        standing: Liveness::Alive,
        since: Instant::now(),
        is_direct: true,
        round_trip: None,
        told: None,
    };
    match news {
        PeerEvent::Standing { node, standing, .. } => {
            let peer = seen.entry(node).or_insert_with(new);
            if peer.standing != standing {
                (peer.standing, peer.since) = (standing, Instant::now());
            }
            match standing {
                Liveness::Alive => info!(%node, "a node answers"),
                Liveness::Suspect => info!(%node, "a node doesn't answer"),
                Liveness::Down => warn!(%node, "a node's daemon is down"),
            }
        }
        PeerEvent::Path { node, is_direct } => {
            seen.entry(node).or_insert_with(new).is_direct = is_direct;
            match is_direct {
                true => info!(%node, "a node is reached directly again"),
                false => warn!(%node, "a node is reached only through others"),
            }
        }
        PeerEvent::RoundTrip { node, time } => seen.entry(node).or_insert_with(new).round_trip = Some(time),
        // What a later version tells in another way isn't known here.
        PeerEvent::Facts { node, facts } => {
            seen.entry(node).or_insert_with(new).told = serde_json::from_slice(facts.bytes()).ok();
        }
    }
}
