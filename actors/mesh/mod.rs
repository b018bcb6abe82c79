//! Manages this node's end of the mesh. The mesh is derived from the state, in the same way on every node.
//!
//! - owns: the wanted settings of the interface and its peers; the kernel's WireGuard, if there is one
//! - messages from: the published state; its own clock, because another program may have changed the interface
//! - fails when: this machine can carry no mesh any more, or the node's key is gone
//! - restarted by: the node's root, without limit; the existing mesh keeps working meanwhile
//!
//! Without WireGuard in the kernel, the data plane carries the packets (`plane/tunnel`) and only receives its
//! settings from here. So a daemon that dies interrupts no packets.
//!
//! Until the node has the state, it uses the peers that it received when it was admitted ([`Identity::peers`]),
//! because the state arrives over this same mesh. A node that had the state before waits a moment until it has read
//! it, because the state contains more peers. Their packets are still carried meanwhile.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::sync::Arc;

use mill_drivers_network::mesh::{
    Change, Interface, Mesh as Driver, MeshBackend, MeshError, MeshSpec, PathMtus, Peer, Peers, PlaneMesh,
};
use mill_drivers_pki::identity::Identity;
use mill_drivers_system::error_chain;
use mill_drivers_system::host::InterfaceAddress;
use mill_model::container_network::gateway;
use mill_model::networks::unique_local;
use mill_model::{MeshPeer, MeshPublicKey, Timings, mesh};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info};

use crate::kit::{Actor, ActorContext, Crash, Reply, TaskHandle, TaskPanicked, TimerHandle};
use crate::raft::PublishedState;
use crate::recipient::Recipient;
use crate::reconciler::{self, Reconciler};

#[cfg(test)]
mod tests;

/// Bits of the network that all nodes of a mesh share in IPv6 (RFC 4193: 40 random bits and a subnet).
const PREFIX_V6: u8 = 64;

/// Paths that a node measures per `mesh_paths_every`, on average. Otherwise 50 nodes send 1,000 packets a second for it.
const PATHS_PER_INTERVAL: usize = 8;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state has changed.
    Changed,
    /// The node's keys have changed, or it is time to look again.
    Look,
    /// The kernel's interface was made as it should be, or wasn't.
    Applied(Result<Result<Vec<Change>, MeshError>, TaskPanicked>),
    /// It is time to measure the paths to other nodes.
    Measure,
    /// Paths that take no full packets, or the reason why they weren't measured.
    Measured(Result<Result<PathMtus, MeshError>, TaskPanicked>),
    Tell(Reply<MeshStatus>),
    /// A task that sent a report has ended.
    Done(Result<(), TaskPanicked>),
}

#[derive(Debug, Clone)]
pub struct MeshStatus {
    pub kind: MeshBackend,
    pub wanted: Arc<MeshSpec>,
    /// Status of each peer. `None` if the data plane has it.
    pub peers: Option<Peers>,
    /// Paths that take no full packets.
    pub mtus: PathMtus,
    /// Reason why the mesh isn't as it should be, as far as this actor knows.
    pub trouble: Option<String>,
}

#[derive(Clone)]
pub struct Args {
    /// The kernel's end.
    pub mesh: Arc<dyn Driver>,
    pub identity: Identity,
    /// True if the node had the state before this daemon started.
    pub had_state: bool,
    /// Public keys of this node. The one in use comes first.
    pub keys: watch::Receiver<Vec<MeshPublicKey>>,
    pub published: PublishedState,
    /// Recipient through which the data plane gets its mesh settings.
    pub plane: Recipient<PlaneMesh>,
}

pub struct Mesh {
    args: Args,
    kind: MeshBackend,
    wanted: Arc<MeshSpec>,
    upkeep: Reconciler,
    /// False while the first attempt waits for the state.
    is_applied: bool,
    begun: Instant,
    look: Option<TimerHandle>,
    mtus: PathMtus,
    measuring: Option<TaskHandle>,
    measure: TimerHandle,
    telling: Vec<TaskHandle>,
}

impl Actor for Mesh {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let kind = args.mesh.kind().await?;
        info!(%kind, "mesh backend selected");
        ctx.watch(args.published.known.subscribe(), || Msg::Changed);
        ctx.watch(args.keys.clone(), || Msg::Look);
        let wanted = Arc::new(wanted(&args, ctx.timings())?);
        let (upkeep, begun) = (Reconciler::default(), Instant::now());
        let mut state = Self {
            args,
            kind,
            wanted,
            upkeep,
            begun,
            look: None,
            is_applied: false,
            mtus: PathMtus::new(),
            measuring: None,
            // The interface is there by then.
            measure: ctx.send_after(ctx.timings().mesh_path_patience, Msg::Measure),
            telling: vec![],
        };
        state.apply(ctx)?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            // Most changes concern no peer.
            Msg::Changed if self.is_applied && wanted(&self.args, ctx.timings())? == *self.wanted => {}
            Msg::Changed | Msg::Look => {
                self.wanted = Arc::new(wanted(&self.args, ctx.timings())?);
                self.apply(ctx)?;
            }
            Msg::Applied(result) => {
                let every = reconciler::every(&self.wanted, ctx.timings());
                let rest = self.upkeep.ended(result?, every, ctx.timings());
                self.look = Some(ctx.send_after(rest, Msg::Look));
            }
            Msg::Measure => {
                let (mesh, wanted) = (self.args.mesh.clone(), Arc::clone(&self.wanted));
                let patience = ctx.timings().mesh_path_patience;
                let measure = async move { mesh.fit(&wanted, patience).await };
                self.measuring = Some(ctx.spawn_task("measure", measure, Msg::Measured));
            }
            Msg::Measured(paths) => {
                self.measured(paths?);
                let rounds = u32::try_from(1 + self.wanted.peers.len() / PATHS_PER_INTERVAL).unwrap_or(1);
                self.measure = ctx.send_after(ctx.timings().mesh_paths_every * rounds, Msg::Measure);
            }
            Msg::Tell(reply) => self.tell(ctx, reply),
            Msg::Done(done) => done?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "carried_by": self.kind.to_string(),
            "peers": self.wanted.peers.len(),
            "trouble": self.upkeep.trouble(),
        })
    }
}

impl Mesh {
    /// Has it made as it should be.
    fn apply(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let waited = self.begun.elapsed();
        if self.args.had_state && !self.args.has_state() && waited < ctx.timings().peer_silence {
            self.look = Some(ctx.send_after(ctx.timings().peer_silence.saturating_sub(waited), Msg::Look));
            return Ok(());
        }
        self.look = None;
        self.is_applied = true;
        if self.kind == MeshBackend::Userspace {
            self.args.plane.tell(PlaneMesh::Mesh(Arc::clone(&self.wanted)))?;
            // The link to the plane may have been started again, and have forgotten it.
            self.look = Some(ctx.send_after(ctx.timings().mesh_every, Msg::Look));
            return Ok(());
        }
        self.args.plane.tell(PlaneMesh::Nothing)?;
        let (mesh, wanted) = (self.args.mesh.clone(), Arc::clone(&self.wanted));
        self.upkeep.begin(|| ctx.spawn_task("apply", async move { mesh.apply(&wanted).await }, Msg::Applied));
        Ok(())
    }

    fn measured(&mut self, paths: Result<PathMtus, MeshError>) {
        self.measuring = None;
        match paths {
            Ok(paths) => {
                for (node, mtu) in paths.iter().filter(|(node, mtu)| self.mtus.get(*node) != Some(*mtu)) {
                    info!(%node, mtu, "the path to a node drops full-size packets; lowering its MTU");
                }
                self.mtus = paths;
            }
            // At the start the interface may be missing.
            Err(error) => {
                debug!(error = error_chain(&error), "paths can't be measured; another attempt follows");
            }
        }
    }

    fn tell(&mut self, ctx: &ActorContext<Self>, reply: Reply<MeshStatus>) {
        let told = MeshStatus {
            kind: self.kind,
            wanted: Arc::clone(&self.wanted),
            peers: None,
            mtus: self.mtus.clone(),
            trouble: self.upkeep.trouble(),
        };
        if self.kind == MeshBackend::Userspace {
            return reply.send(told);
        }
        let mesh = self.args.mesh.clone();
        let tell = async move { reply.send(MeshStatus { peers: mesh.peers().await.ok(), ..told }) };
        self.telling.retain(|task| !task.is_finished());
        self.telling.push(ctx.spawn_task("tell", tell, Msg::Done));
    }
}

impl Args {
    fn has_state(&self) -> bool {
        self.published.known.borrow().nodes.contains_key(&self.identity.node)
    }
}

/// Returns the wanted settings of the interface and its peers.
fn wanted(args: &Args, timings: &Timings) -> Result<MeshSpec, Crash> {
    let Args { identity, published, .. } = args;
    let own = identity.mesh.ok_or_else(|| Crash::because("this node belongs to no mesh"))?;
    let key = args.keys.borrow().first().copied().ok_or_else(|| Crash::because("this node has no key"))?;
    let cluster = published.known.borrow().clone();
    let known: Vec<MeshPeer> = match args.has_state() {
        true => cluster.mesh_peers().collect(),
        false => identity.peers.clone(),
    };
    let v6 = |node| IpAddr::V6(unique_local(&identity.cluster, node));
    let subnet_of = |node| cluster.nodes.get(&node).and_then(|node| node.subnet);
    let peer = |peer: MeshPeer| {
        let addresses = [IpAddr::V4(peer.address), v6(peer.node.0)].into();
        let endpoint = SocketAddr::new(peer.endpoint, mesh::PORT);
        let keys = cluster.nodes.get(&peer.node).map(|node| &node.facts.mesh_keys);
        let next = keys.and_then(|keys| keys.get(1)).copied();
        (
            peer.key,
            Peer { endpoint, addresses, subnet: subnet_of(peer.node), keepalive: keepalive(timings), next },
        )
    };
    let others = known.into_iter().filter(|peer| peer.node != identity.node);
    let peers: BTreeMap<MeshPublicKey, Peer> = others.map(peer).collect();
    let own_v6 = InterfaceAddress { address: v6(identity.node.0), prefix: PREFIX_V6 };
    // This is the source address of the node's own packets to the containers of other nodes.
    let own_gateway = subnet_of(identity.node).zip(cluster.settings.container_network);
    let own_gateway = own_gateway.map(|(subnet, range)| InterfaceAddress {
        address: gateway(subnet).into(),
        prefix: range.prefix_len(),
    });
    let interface = Interface {
        name: mesh::INTERFACE.to_owned(),
        addresses: [own, own_v6].into_iter().chain(own_gateway).collect(),
        port: NonZeroU16::new(mesh::PORT).unwrap_or(NonZeroU16::MIN),
        mtu: mesh::MTU,
        key,
    };
    Ok(MeshSpec { interface, peers })
}

fn keepalive(timings: &Timings) -> NonZeroU16 {
    u16::try_from(timings.mesh_keepalive.as_secs()).ok().and_then(NonZeroU16::new).unwrap_or(NonZeroU16::MIN)
}
