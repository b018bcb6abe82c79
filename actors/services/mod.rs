//! Maintains the tables by which connections find replicas: the kernel's for service addresses and `allow`, the ingress' for
//! routes, and the name server's.
//!
//! - owns: nothing that a crash would lose: containers and visitors are served by these tables without a daemon
//! - messages from: the published state and the list of nodes that are down, its own timer and task
//! - fails when: writing the table panics
//! - restarted by: the daemon's root, for ever; it writes the whole table at once
//!
//! Another process may remove the table without Mill's knowledge, and the node's name servers may change. So both are
//! compared now and then, even if nothing has changed.

mod kernel_tables;
mod resolvers;
mod sent_routes;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use mill_control::rotation::{ConnectionTracker, Rotation};
use mill_control::{dns, ingress};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::DatapathError;
use mill_model::NodeId;
use mill_model::dns::DnsTable;
use mill_model::ingress::IngressTable;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::warn;

use kernel_tables::KernelTables;
pub use resolvers::Resolvers;
use sent_routes::SentRoutes;

use crate::channels::ServedIngress;
use crate::kit::{Actor, ActorContext, Address, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::ProbeTable;
use crate::plane_link;
use crate::raft::PublishedState;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state or the nodes that are down have changed.
    Changed,
    /// The plane has confirmed a table, or its status has changed.
    Served,
    /// The pause between two updates is over.
    Rested,
    /// It is time to compare.
    Compare,
    /// The table is written, or can't be.
    Written(Result<Result<(), DatapathError>, TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    /// The node's drivers.
    pub drivers: Drivers,
    pub node: NodeId,
    /// The state, and which nodes are down.
    pub published: PublishedState,
    pub plane: Address<plane_link::Msg>,
    pub probes: ProbeTable,
    /// The table that the plane serves.
    pub served: watch::Receiver<ServedIngress>,
    /// Told the index of the log up to which both tables are written.
    pub installed: watch::Sender<u64>,
    /// Told the addresses of this node's containers that both the kernel and the name server know.
    pub known_addresses: watch::Sender<BTreeSet<Ipv4Addr>>,
}

pub struct Services {
    args: Args,
    /// The log index up to which the kernel's tables are current.
    kernel_index: u64,
    /// The present write, with the index of its tables.
    writing: Option<(TaskHandle, u64, Arc<KernelTables>)>,
    sent_routes: SentRoutes,
    /// Runs during the pause between two updates under load.
    resting: Option<TimerHandle>,
    /// True if a change waits for the end of the present write or pause.
    is_stale: bool,
    /// The address of the name server in the last table.
    name_server: Option<SocketAddrV4>,
    /// The tables that the kernel has, as far as is known.
    table: Option<Arc<KernelTables>>,
    /// The last of them that was written in full.
    written: Option<Arc<KernelTables>>,
    connections: ConnectionTracker,
    /// The tables that the plane was sent last.
    routes: Option<Arc<IngressTable>>,
    names: Option<Arc<DnsTable>>,
    due: Option<TimerHandle>,
    trouble: Option<String>,
}

impl Actor for Services {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        // Another cluster's log counts anew.
        args.installed.send_replace(0);
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(args.published.outages.subscribe(), || Msg::Changed);
        ctx.watch(args.served.clone(), || Msg::Served);
        let mut state = Self {
            args,
            kernel_index: 0,
            writing: None,
            sent_routes: SentRoutes::default(),
            resting: None,
            is_stale: false,
            name_server: None,
            table: None,
            written: None,
            connections: ConnectionTracker::default(),
            routes: None,
            names: None,
            due: None,
            trouble: None,
        };
        state.compare(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Served if self.args.served.borrow().name_server == self.name_server => {}
            Msg::Changed | Msg::Served => self.update(ctx),
            Msg::Rested => {
                self.resting = None;
                self.update_if_stale(ctx);
            }
            Msg::Compare => {
                (self.table, self.routes, self.names) = (None, None, None);
                self.compare(ctx);
            }
            Msg::Written(written) => self.written(ctx, written?),
        }
        self.tell_if_installed();
        self.tell_known_addresses();
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "ports": self.table.as_ref().map(|tables| tables.services.len()),
            "names": self.names.as_ref().map(|names| names.records.len()),
            "hosts": self.routes.as_ref().map(|routes| routes.hosts.len()),
            "trouble": self.trouble,
        })
    }
}

impl Services {
    /// Says how new the tables are, once connections are led by them.
    fn tell_if_installed(&mut self) {
        let served = self.args.served.borrow().table.clone();
        let Some(plane_index) = self.sent_routes.confirm(served.as_ref()) else { return };
        let index = plane_index.min(self.kernel_index);
        self.args.installed.send_if_modified(|installed| std::mem::replace(installed, index) != index);
    }

    fn tell_known_addresses(&self) {
        let names = self.args.served.borrow().names.clone();
        let (Some(names), Some(kernel)) = (names, &self.written) else { return };
        let known: BTreeSet<_> =
            names.clients.keys().copied().filter(|it| kernel.isolation.members.contains_key(it)).collect();
        self.args.known_addresses.send_if_modified(|told| std::mem::replace(told, known.clone()) != known);
    }

    /// Updates the tables. Building them is a node's largest cost per change, so under load it pauses in between.
    fn update(&mut self, ctx: &ActorContext<Self>) {
        if self.resting.is_some() {
            self.is_stale = true;
            return;
        }
        self.compare(ctx);
        let excess = self.args.published.congestion_factor.borrow().saturating_sub(1);
        self.resting = (excess > 0).then(|| ctx.send_after(ctx.timings().tables_rest * excess, Msg::Rested));
    }

    fn update_if_stale(&mut self, ctx: &ActorContext<Self>) {
        if std::mem::take(&mut self.is_stale) {
            self.update(ctx);
        }
    }

    fn compare(&mut self, ctx: &ActorContext<Self>) {
        let index = self.args.published.index();
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        // A daemon that has just started has no state yet. The tables of the one before stay until then.
        if !cluster.is_bootstrapped() {
            return;
        }
        if self.routes.is_none() {
            // If this fails, so does sending the routes, and both are repeated.
            let _ = self.args.plane.tell(plane_link::Msg::Probes(self.args.probes.clone()));
        }
        let rotation = Rotation::new(self.args.published.outages.borrow().clone());
        let is_draining = cluster.nodes.get(&self.args.node).is_some_and(|node| node.drains);
        let routes = Arc::new(IngressTable { is_draining, ..ingress::table(&cluster, &rotation) });
        if self.routes.as_ref() != Some(&routes) {
            self.routes =
                self.args.plane.tell(plane_link::Msg::Ingress(Arc::clone(&routes))).is_ok().then_some(routes);
        }
        if let Some(routes) = &self.routes {
            self.sent_routes.record(routes, index);
        }
        let mut names = dns::table(&cluster, &rotation, self.args.drivers.datapath.address());
        dns::add_clients(&mut names, &cluster, &rotation, self.args.node);
        let names = Arc::new(names);
        if self.names.as_ref() != Some(&names) {
            self.names =
                self.args.plane.tell(plane_link::Msg::Dns(Arc::clone(&names))).is_ok().then_some(names);
        }
        if self.writing.is_some() {
            self.is_stale = true;
            return;
        }
        self.name_server = self.args.served.borrow().name_server;
        let table = Arc::new(KernelTables::new(&cluster, &rotation, self.args.node, self.name_server));
        let lost = self.connections.update(&cluster, &rotation);
        // Most changes of the state concern no replica that serves.
        if lost.is_empty() && self.table.as_ref() == Some(&table) {
            self.kernel_index = index;
            return;
        }
        self.table = Some(Arc::clone(&table));
        let drivers = self.args.drivers.clone();
        let wanted = Arc::clone(&table);
        let write = async move { wanted.write(&drivers, &lost).await };
        self.writing = Some((ctx.spawn_task("write", write, Msg::Written), index, table));
    }

    fn written(&mut self, ctx: &ActorContext<Self>, result: Result<(), DatapathError>) {
        let written = self.writing.take();
        let rest = match result {
            Ok(()) => {
                if let Some((_, index, tables)) = written {
                    self.kernel_index = index;
                    self.written = Some(tables);
                }
                self.trouble = None;
                ctx.timings().datapath_every
            }
            Err(error) => {
                let error = mill_drivers_system::error_chain(&error);
                self.table = None;
                warn!(error, "service addresses can't be written; retrying");
                self.trouble = Some(error);
                ctx.timings().leader_round
            }
        };
        self.due = Some(ctx.send_after(rest, Msg::Compare));
        self.update_if_stale(ctx);
    }
}
