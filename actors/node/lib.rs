//! Runs the root of the daemon's actor tree: it holds the node's identity and starts the actors that the identity
//! requires.
//!
//! - owns: the node's directory and identity; its children
//! - messages from: the API (`init`, `join`), the published role and state
//! - fails when: the directory can't be read, or a child gives up
//! - restarted by: no actor; the process ends and its supervisor starts it again (systemd, `mill dev`'s user)
//!
//! A node without an identity has only the API and the link to its data plane. With an identity it has the log, the
//! agent, its keys, its background jobs, and, if it leads, the leader actor. A node that its cluster has removed ends
//! its workloads, deletes its identity, and begins a new life without one.

mod api;
pub mod backend;
mod clones;
mod decommission;
mod disk_use;
mod init;
mod join;
mod member_actors;
mod networks;
mod restore;

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use mill_actors::agent;
use mill_actors::backups::BackupPlan;
use mill_actors::channels::{Channels, ServedIngress};
use mill_actors::containerd::Containerd;
use mill_actors::kit::{
    Actor, ActorContext, ActorTree, Address, Crash, Reply, Restart, StartError, StopError, TaskHandle,
    TaskPanicked,
};
use mill_actors::plane::ProbeTable;
use mill_actors::plane_link::{self, PlaneLink};
use mill_actors::raft::{self, PublishedState};
use mill_actors_http::InternodeListener;
use mill_api::ApiError;
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::join::{JoinCluster, JoinedCluster};
use mill_api::recovery::{Restoration, RestoreRequest};
use mill_drivers::node_drivers::NodeDrivers;
use mill_drivers_network::mesh::PlaneMesh;
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_runtime::containers::managed_containerd::OwnConfig;
use mill_model::Timings;
use mill_model::networks::is_reachable;
use serde_json::json;
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::{info, warn};

use backend::Doctor;
use init::{BootstrapResult, PendingInit};
use join::PendingJoin;
use member_actors::{Addresses, MemberActors};
pub use mill_actors::member::Settings;

/// Messages to the root actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Make a cluster of this node.
    Init {
        request: InitRequest,
        /// Told when the node is its member.
        reply: Reply<Result<Initialized, ApiError>>,
    },
    /// Have this node join a cluster.
    Join {
        request: JoinCluster,
        /// Told when the node is its member.
        reply: Reply<Result<JoinedCluster, ApiError>>,
    },
    /// Make a cluster of this node, with the state of a backup.
    Restore {
        request: Box<RestoreRequest>,
        /// Told when the node has an identity.
        reply: Reply<Result<Restoration, ApiError>>,
    },
    /// The cluster has taken this node in, or hasn't.
    Admitted(Result<join::JoinResult, TaskPanicked>),
    /// The cluster had time to give this node the state.
    NotFound,
    /// The first command of the cluster was applied, or wasn't.
    Bootstrapped(Result<BootstrapResult, TaskPanicked>),
    /// This node leads, or does no longer, or the state has changed.
    Changed,
    /// Have another node lead, if this one does.
    HandOver,
    /// The machine shuts down: stop all containers, and reply when they are gone.
    Halt(Reply<()>),
    /// Another machine may have been found to run as this node.
    CloneFound,
    /// Nothing of what the cluster had run here is left.
    Emptied(Result<(), TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    pub settings: Settings,
    /// The node's directory.
    pub home: Arc<NodeDirectory>,
    /// All that it touches.
    pub outside: NodeDrivers,
    /// Channels on which the state and the role are published.
    pub published: PublishedState,
    /// A containerd of Mill's own to keep alive; `None`: the machine's is used.
    pub containerd: Option<OwnConfig>,
    /// Path of the data plane's socket.
    pub plane_socket: PathBuf,
    /// Diagnostic checks of the machine.
    pub doctor: Doctor,
    /// `None` if the node writes no backups by itself.
    pub backups: Option<BackupPlan>,
}

/// Starts a node. The program and the tests both compose the actor tree here.
///
/// # Errors
/// The node's directory can't be read, or it holds an identity but lacks something that the identity needs.
pub fn start(args: Args, timings: Arc<Timings>) -> BoxFuture<'static, Result<ActorTree<Msg>, StartError>> {
    Box::pin(ActorTree::start::<Node>("daemon", args, timings))
}

/// Stops a node in order. A leader first hands over leadership, so that no client waits for an election.
///
/// # Errors
/// Not everything ended in time.
pub async fn stop(
    tree: ActorTree<Msg>,
    published: &PublishedState,
    timings: &Timings,
) -> Result<(), StopError> {
    let mut role = published.role.subscribe();
    let is_alone = published.cluster.borrow().nodes.len() < 2;
    if role.borrow().is_leading && !is_alone && tree.root().tell(Msg::HandOver).is_ok() {
        let _ =
            tokio::time::timeout(timings.hand_over_deadline, role.wait_for(|role| !role.is_leading)).await;
    }
    let stopped = tree.stop(timings.shutdown_deadline).await;
    // Containers that were paused for a copy would stay so until the next daemon starts.
    if tokio::time::timeout(timings.shutdown_deadline, published.pauses.closed()).await.is_err() {
        tracing::warn!("some containers stay paused until the daemon starts again");
    }
    stopped
}

pub struct Node {
    args: Args,
    timings: Arc<Timings>,
    link: Address<plane_link::Msg>,
    channels: Arc<Channels>,
    addresses: Arc<Addresses>,
    /// API requests that other nodes pass on to this one. It holds the API server, which holds the channels.
    entrance: InternodeListener,
    /// `None` until the node has an identity.
    member: Option<MemberActors>,
    /// True if the node's membership is recorded on disk.
    is_member: bool,
    leads: Option<mill_model::Term>,
    waiting: Option<PendingInit>,
    joining: Option<PendingJoin>,
    /// Task that ends this node's workloads after the cluster has removed the node.
    farewell: Option<TaskHandle>,
}

impl Actor for Node {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Self::Args) -> Result<Self, Crash> {
        if let Some(own) = args.containerd.clone() {
            ctx.spawn_child::<Containerd>("containerd", own, Restart::Forever)?;
        }
        let channels = Arc::<Channels>::default();
        let link = link_plane(ctx, &args, &channels.served)?;
        if args.home.forget_cluster()? {
            args.published.forget();
        }
        let identity = args.home.identity()?;
        ctx.watch(args.published.removed.subscribe(), || Msg::Changed);
        ctx.watch(channels.is_clone.subscribe(), || Msg::CloneFound);
        ctx.watch(args.published.role.subscribe(), || Msg::Changed);
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        let mut state = Self {
            is_member: args.home.was_member(),
            args,
            timings: Arc::clone(ctx.timings()),
            link,
            channels,
            addresses: Arc::default(),
            entrance: InternodeListener::default(),
            member: None,
            leads: None,
            waiting: None,
            joining: None,
            farewell: None,
        };
        match identity {
            Some(identity) => {
                state.refuse_clone(&identity).await?;
                let identity = state.current_identity(identity);
                state.start_member(ctx, identity)?;
            }
            // One that it may have left.
            None => {
                state.link.tell(plane_link::Msg::Mesh(PlaneMesh::Nothing))?;
                state.link.tell(plane_link::Msg::Ingress(Arc::default()))?;
                state.link.tell(plane_link::Msg::Dns(Arc::default()))?;
                state.link.tell(plane_link::Msg::Probes(ProbeTable::default()))?;
            }
        }
        state.open_api(ctx)?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Init { request, reply } => self.init(ctx, request, reply).await?,
            Msg::Join { request, reply } => self.join(ctx, request, reply).await,
            Msg::Restore { request, reply } => self.restore(ctx, *request, reply).await?,
            Msg::Admitted(answer) => self.admitted(ctx, answer)?,
            Msg::NotFound => self.not_found(),
            Msg::Bootstrapped(result) => self.bootstrapped(result)?,
            Msg::Changed => self.changed(ctx)?,
            Msg::HandOver => {
                self.member.iter().try_for_each(|member| member.raft.tell(raft::Msg::HandOver))?;
            }
            Msg::Halt(reply) => match &self.member {
                Some(member) => member.agent.tell(agent::Msg::Halt(reply))?,
                None => reply.send(()),
            },
            Msg::CloneFound => {
                if let Some(identity) = self.identity().cloned() {
                    self.stay_out_if_clone(&identity).await?;
                }
            }
            Msg::Emptied(emptied) => {
                emptied?;
                self.reset_identity(ctx)?;
            }
        }
        Ok(())
    }

    fn observe(&self) -> serde_json::Value {
        json!({
            "node": self.identity().map(|identity| identity.node),
            "name": self.identity().map(|identity| &identity.name),
            "leads": self.leads,
        })
    }
}

impl Node {
    fn identity(&self) -> Option<&Identity> {
        self.member.as_ref().map(|member| &member.node.identity)
    }

    /// This machine may have another address than in its last life. The others follow it there once the state says so; until
    /// then the mesh does by itself.
    fn current_identity(&self, identity: Identity) -> Identity {
        let Settings { advertise, advertise_said, .. } = self.args.settings;
        let is_news = identity.instead_of.is_none_or(|daemons| advertise_said && daemons != advertise);
        if !is_news || !is_reachable(&advertise) || advertise == identity.advertise {
            return identity;
        }
        info!(before = %identity.advertise, now = %advertise, "this node's advertised address has changed");
        let identity = Identity { advertise, instead_of: None, ..identity };
        // Without room for that the next life looks again.
        if let Err(error) = self.args.home.amend(&identity) {
            warn!(%error, "failed to save this node's advertised address");
        }
        identity
    }

    /// Follows the role: a leader where the log leads, for as long as it does.
    fn changed(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        self.leave_if_removed(ctx);
        self.note_member()?;
        let role = *self.args.published.role.borrow();
        let leads = role.is_leading.then_some(role.term);
        if leads != self.leads {
            if self.leads.take().is_some() {
                ctx.stop_child("leader");
                ctx.stop_child("certificates");
            }
            if let Some(term) = leads {
                self.lead(ctx, term)?;
            }
        }
        self.tell_if_joined();
        Ok(())
    }
}

fn link_plane(
    ctx: &ActorContext<Node>,
    args: &Args,
    served: &watch::Sender<ServedIngress>,
) -> Result<Address<plane_link::Msg>, Crash> {
    let plane = plane_link::Args {
        logs: args.outside.logs.clone(),
        plane: args.outside.plane.clone(),
        socket: args.plane_socket.clone(),
        served: served.clone(),
    };
    Ok(ctx.spawn_child::<PlaneLink>("plane-link", plane, Restart::Forever)?)
}
