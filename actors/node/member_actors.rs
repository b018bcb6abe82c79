//! Starts the actors of a node that has an identity.

use std::num::NonZeroU16;
use std::sync::Arc;

use mill_actors::agent::{self, Agent};
use mill_actors::backups::{self, Backups};
use mill_actors::certificates::{self, Certificates};
use mill_actors::datapath::{self, Datapath};
use mill_actors::dispatch::AgentDirectory;
use mill_actors::gossip::{self, Gossip};
use mill_actors::images::ImageCopies;
use mill_actors::introspect;
use mill_actors::keys::{self, NodeKeys, SigningService};
use mill_actors::kit::{ActorContext, Address, Crash, Restart};
use mill_actors::leader::{self, Leader};
use mill_actors::member::{JobContext, MemberContext};
use mill_actors::metrics::{self, Metrics};
use mill_actors::plane::ProbeTable;
use mill_actors::plane_link::OpenRequests;
use mill_actors::raft::{self, LogClient, Raft};
use mill_actors::recipient::Recipient;
use mill_actors::rpc::{self, Peers, Rpc};
use mill_actors::runtime_probe::{self, RuntimeProbe};
use mill_actors::secrets::SealedSecrets;
use mill_actors::services::{self, Resolvers, Services};
use mill_actors::volumes::{self, TransferService, Volumes};
use mill_actors::withdrawal::{Batches, Withdrawal};
use mill_actors::{alloc, jobs, plane_link, remote_agent};
use mill_drivers_network::datapath::{MeshNet, NodeNet};
use mill_drivers_network::dns;
use mill_drivers_network::mesh::PlaneMesh;
use mill_drivers_network::net::ListenAddress;
use mill_drivers_pki::certificates::TlsPublicKey;
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::mesh_keys::{MeshKeyError, MeshKeys};
use mill_drivers_pki::node_directory;
use mill_drivers_runtime::images::BuildCaches;
use mill_gossip::machine_probes;
use mill_model::networks::{is_reachable, unique_local};
use mill_model::{MeshPublicKey, NodeId, mesh};
use mill_rpc::v1::blobs_server::BlobsServer;
use mill_rpc::v1::certificates_server::CertificatesServer;
use mill_rpc::v1::transfers_server::TransfersServer;
use tokio::sync::watch;
use tonic::service::Routes;

use super::{Args, Node, init};

/// Actors of a node that has an identity.
pub(super) struct MemberActors {
    pub(super) node: Arc<MemberContext>,
    pub(super) raft: Address<raft::Msg>,
    pub(super) agent: Address<agent::Msg>,
    volumes: Address<volumes::Msg>,
    withdrawal: Withdrawal,
}

/// Addresses of the actors that the API calls. They are `None` while the node has no identity.
#[derive(Default)]
pub(super) struct Addresses {
    pub(super) raft: watch::Sender<Option<Address<raft::Msg>>>,
    pub(super) keys: watch::Sender<Option<Address<keys::Msg>>>,
    /// Stays `None` in a cluster without a mesh.
    pub(super) mesh: watch::Sender<Option<Address<mill_actors::mesh::Msg>>>,
}

impl Node {
    pub(super) fn start_member(&mut self, ctx: &ActorContext<Self>, identity: Identity) -> Result<(), Crash> {
        let node = self.install_keys(ctx, identity)?;
        let MemberContext { identity, published, peers, .. } = &*node;
        self.open_mesh(ctx, identity)?;
        self.args.outside.drivers.images.know_cluster(Arc::new(ImageCopies::of(&node)));
        let raft = raft::Args {
            disk: self.args.outside.disk.clone(),
            directory: self.args.home.path().join(node_directory::LOG),
            clock: self.args.outside.drivers.clock.clone(),
            node: identity.node,
            log: init::log_id(&identity.cluster),
            had_state: self.is_member,
            founds: identity.node == init::FIRST,
            peers: peers.clone(),
            seed: self.args.outside.random.number()?,
            published: published.clone(),
        };
        let raft = ctx.spawn_child::<Raft>("raft", raft, Restart::OnCrash)?;
        let link = self.link.clone();
        let streams = Recipient::new(move |news| link.tell(plane_link::Msg::Streams(news)));
        let oom_kills = watch::Sender::new(Arc::default());
        let home = alloc::AllocContext {
            drivers: self.args.outside.drivers.clone(),
            node: identity.name.clone(),
            address: identity.address(),
            streams,
            cluster: published.cluster.subscribe(),
            secrets: SealedSecrets::of(published.cluster.subscribe()),
            resolvers: Resolvers {
                cluster: published.cluster.subscribe(),
                served: self.channels.served.subscribe(),
            },
            known_addresses: self.channels.known_addresses.subscribe(),
            starts: alloc::StartLimiter::new(self.args.settings.capacity.cpu),
            oom_kills: oom_kills.subscribe(),
            volumes: Arc::clone(&self.channels.volumes),
            confirmations: self.channels.confirmations.clone(),
            catch_up: LogClient::new(raft.clone(), ctx.timings().write_deadline).into_catch_up(),
            mounts: self.args.settings.offer.mounts.clone(),
            private_paths: self.args.settings.private_paths.clone(),
            build_caches: BuildCaches::in_directory(self.args.home.path()),
        };
        self.map_ports(ctx, identity)?;
        let open_requests = OpenRequests::at(&self.args.plane_socket, Arc::clone(ctx.timings()))?;
        let withdrawal = self.withdrawal(identity.node, peers.clone(), open_requests);
        let withdraw = withdrawal.clone().into_function();
        let args = agent::Args { home, pulls: self.channels.pulls.clone(), withdraw };
        let agent = ctx.spawn_child::<Agent>("agent", args, Restart::OnCrash)?;
        let (drivers, used) = (self.args.outside.drivers.clone(), self.channels.used.clone());
        let args = metrics::Args { drivers, used, oom_kills };
        ctx.spawn_child::<Metrics>("metrics", args, Restart::Forever)?;
        let drivers = self.args.outside.drivers.clone();
        let args = runtime_probe::Args { drivers, is_silent: published.is_runtime_silent.clone() };
        ctx.spawn_child::<RuntimeProbe>("runtime-probe", args, Restart::Forever)?;
        if let Some(plan) = self.args.backups.clone() {
            let clock = self.args.outside.drivers.clock.clone();
            let (published, trouble) = (published.clone(), self.channels.backup_trouble.clone());
            let args = backups::Args { plan, clock, published, trouble };
            ctx.spawn_child::<Backups>("backups", args, Restart::Forever)?;
        }
        self.channels.peers.send_replace(Some(peers.clone()));
        let log = LogClient::new(raft.clone(), node.timings.write_deadline);
        let context = JobContext { node: Arc::clone(&node), log };
        jobs::start(ctx, &context)?;
        let volumes = ctx.spawn_child::<Volumes>("volumes", context, Restart::Forever)?;
        self.addresses.raft.send_replace(Some(raft.clone()));
        let member = MemberActors { node, raft, agent, volumes, withdrawal };
        self.answer_nodes(ctx, &member)?;
        self.member = Some(member);
        Ok(())
    }

    /// Puts the node's keys into use, and starts the actor that keeps them current.
    fn install_keys(
        &self,
        ctx: &ActorContext<Self>,
        identity: Identity,
    ) -> Result<Arc<MemberContext>, Crash> {
        let Args { settings, home, outside, published, .. } = self.args.clone();
        // A node that has left a cluster and joined again would otherwise keep its former key.
        outside.drivers.seal.reload();
        let (own_keys, timings) = (home.keys()?, Arc::clone(&self.timings));
        // Without a mesh the key is needed too: the cluster's new keys are encrypted for it.
        if identity.mesh.is_some() || is_reachable(&identity.address()) {
            self.find_mesh_key()?;
        }
        let node = Arc::new(MemberContext {
            tls_key: TlsPublicKey::of(&own_keys.key)?.pin(),
            peers: Peers::new(
                outside.net.clone(),
                identity.address(),
                published.known.subscribe(),
                published.congestion_factor.subscribe(),
                Arc::clone(&timings),
            ),
            channels: Arc::clone(&self.channels),
            identity,
            settings,
            home,
            outside,
            published,
            timings,
        });
        keys::install(&node, &own_keys);
        let keys = ctx.spawn_child::<NodeKeys>("keys", Arc::clone(&node), Restart::Forever)?;
        self.addresses.keys.send_replace(Some(keys));
        Ok(node)
    }

    /// Returns this node's key of the mesh, and makes one if there is none.
    pub(super) fn find_mesh_key(&self) -> Result<MeshPublicKey, MeshKeyError> {
        let keys = MeshKeys::of(self.args.home.path());
        let known = keys.public()?;
        let known = if known.is_empty() { vec![keys.make(&*self.args.outside.random)?] } else { known };
        self.channels.mesh_keys.send_replace(known);
        self.channels.mesh_keys.borrow().first().copied().ok_or_else(|| keys.none())
    }

    fn withdrawal(&self, node: NodeId, peers: Peers, open_requests: OpenRequests) -> Withdrawal {
        Withdrawal {
            node,
            peers,
            published: self.args.published.clone(),
            installed: self.channels.installed.subscribe(),
            batches: Batches::default(),
            timings: Arc::clone(&open_requests.timings),
            open_requests,
        }
    }

    /// Before there is anything to map. Where the kernel can't, containers are still kept from what isn't theirs.
    fn map_ports(&self, ctx: &ActorContext<Self>, identity: &Identity) -> Result<(), Crash> {
        let drivers = &self.args.outside.drivers;
        let mesh = identity.mesh.map(|_| MeshNet {
            v6: unique_local(&identity.cluster, identity.node.0),
            interface: mesh::INTERFACE.to_owned(),
        });
        let own = [self.args.settings.listen.port(), rpc::PORT, gossip::PORT, dns::PORT]
            .into_iter()
            .chain(identity.mesh.map(|_| mesh::PORT))
            .filter_map(NonZeroU16::new);
        drivers.datapath.settle(NodeNet { address: identity.address(), mesh, own: own.collect() });
        let args = datapath::Args { drivers: drivers.clone() };
        ctx.spawn_child::<Datapath>("datapath", args, Restart::Forever)?;
        let probes = ProbeTable {
            node: identity.node,
            listen: is_reachable(&identity.address())
                .then(|| ListenAddress::of(identity, machine_probes::PORT)),
            cgroup_parent: self.args.settings.cgroup_parent.clone(),
        };
        let args = services::Args {
            node: identity.node,
            drivers: drivers.clone(),
            published: self.args.published.clone(),
            plane: self.link.clone(),
            probes,
            served: self.channels.served.subscribe(),
            installed: self.channels.installed.clone(),
            known_addresses: self.channels.known_addresses.clone(),
        };
        ctx.spawn_child::<Services>("services", args, Restart::Forever)?;
        Ok(())
    }

    /// Begins with the mesh, over which all else is said to other nodes.
    fn open_mesh(&self, ctx: &ActorContext<Self>, identity: &Identity) -> Result<(), Crash> {
        if identity.mesh.is_none() {
            return Ok(self.link.tell(plane_link::Msg::Mesh(PlaneMesh::Nothing))?);
        }
        let link = self.link.clone();
        let args = mill_actors::mesh::Args {
            mesh: self.args.outside.mesh.clone(),
            identity: identity.clone(),
            had_state: self.is_member,
            keys: self.channels.mesh_keys.subscribe(),
            published: self.args.published.clone(),
            plane: Recipient::new(move |carry| link.tell(plane_link::Msg::Mesh(carry))),
        };
        let mesh = ctx.spawn_child::<mill_actors::mesh::Mesh>("mesh", args, Restart::Forever)?;
        self.addresses.mesh.send_replace(Some(mesh));
        Ok(())
    }

    /// Listens for other nodes and keeps up with them, where any could come: not on a machine that keeps to itself, as `mill dev` does.
    fn answer_nodes(&self, ctx: &ActorContext<Self>, member: &MemberActors) -> Result<(), Crash> {
        let identity = &member.node.identity;
        let (node, address) = (identity.node, identity.address());
        if !is_reachable(&address) {
            return Ok(());
        }
        let (published, timings, tree) = (&self.args.published, ctx.timings(), ctx.introspect());
        let log = raft::Service::server(
            member.raft.clone(),
            member.node.peers.clone(),
            published.known.subscribe(),
            Arc::clone(timings),
        );
        let agent = remote_agent::Service::server(member.agent.clone(), member.withdrawal.clone());
        let actors = introspect::Service::server(move || Some(tree.clone()));
        let api = self.entrance.clone().server();
        let routes = Routes::new(log).add_service(agent).add_service(actors).add_service(api);
        let routes = routes.add_service(CertificatesServer::new(SigningService(Arc::clone(&member.node))));
        let routes = routes.add_service(BlobsServer::new(ImageCopies::of(&member.node)));
        let routes = routes.add_service(TransfersServer::new(TransferService(member.volumes.clone())));
        let args = rpc::Args {
            net: self.args.outside.net.clone(),
            at: ListenAddress::of(identity, rpc::PORT),
            routes,
            cluster: published.known.subscribe(),
            congestion_factor: published.congestion_factor.subscribe(),
        };
        ctx.spawn_child::<Rpc>("rpc", args, Restart::Forever)?;
        let args = gossip::Args {
            net: self.args.outside.net.clone(),
            at: ListenAddress::of(identity, gossip::PORT),
            node,
            seal: self.channels.gossip_seal.subscribe(),
            random: self.args.outside.random.clone(),
            published: published.clone(),
            seen: self.channels.seen.clone(),
        };
        ctx.spawn_child::<Gossip>("gossip", args, Restart::Forever)?;
        Ok(())
    }

    /// Has this node lead, for as long as its log does.
    pub(super) fn lead(&mut self, ctx: &ActorContext<Self>, term: mill_model::Term) -> Result<(), Crash> {
        let Some(member) = &self.member else { return Ok(()) };
        let identity = &member.node.identity;
        let agents = AgentDirectory {
            here: identity.node,
            agent: member.agent.clone(),
            peers: member.node.peers.clone(),
        };
        let args = leader::Args {
            term,
            published: self.args.published.clone(),
            raft: member.raft.clone(),
            agents,
            clock: self.args.outside.drivers.clock.clone(),
            random: self.args.outside.random.clone(),
        };
        ctx.spawn_child::<Leader>("leader", args, Restart::OnCrash)?;
        let (outside, published) = (self.args.outside.clone(), self.args.published.clone());
        let args = certificates::Args { outside, published, raft: member.raft.clone() };
        ctx.spawn_child::<Certificates>("certificates", args, Restart::OnCrash)?;
        self.leads = Some(term);
        Ok(())
    }
}
