//! The daemon's hand on the plane: finds it or starts it, and tells it what to capture.
//!
//! - owns: the pipes of containers' output until they are drained, the tables' revisions, the connection
//! - messages from: the agent and its allocs (a container starts, is gone, is forgotten; all there is), its own tasks
//! - fails when: the pipes that an earlier daemon left can't be found or held
//! - restarted by: the daemon's root
//!
//! # Why
//!
//! The plane must run when the daemon doesn't, so it is no child in any sense: a process of its own session, found
//! again by its socket. Whole tables with growing revisions make every message repeatable: after a reconnect the
//! plane says which revision it has, and gets the next one. What waits in a pipe while no plane runs is kept by this
//! room's holding it, and after the daemon's own crash by the plane's; if both die, what is in the pipe of a container
//! that ends meanwhile is lost (256 KB at most), which is why they are two.

mod link;
mod open_requests;
mod output;
mod streams;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_network::mesh::PlaneMesh;
use mill_drivers_system::launcher::{LaunchEnd, Launcher};
use mill_drivers_system::process::ProcessError;
use mill_drivers_telemetry::logs::Logs;
use mill_model::dns::DnsTable;
use mill_model::ingress::IngressTable;
use mill_rpc::v1;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::channels::ServedIngress;
use crate::kit::{self, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::{ProbeTable, Tables};
use link::{LinkError, NewConnection, PlaneConnection, StatusSubscription};
pub use open_requests::OpenRequests;
pub use output::{OutputEvent, OutputPipes};
use streams::Streams;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// News of containers' output.
    Streams(OutputEvent),
    /// Part of the mesh that the data plane must carry.
    Mesh(PlaneMesh),
    /// The routes have changed, or the replicas behind them.
    Ingress(Arc<IngressTable>),
    /// The names of services and nodes have changed.
    Dns(Arc<DnsTable>),
    /// Settings with which the data plane answers machine probes.
    Probes(ProbeTable),
    /// The attempt to reach the plane has ended.
    Connected(Result<Result<NewConnection, LinkError>, TaskPanicked>),
    /// The plane says how it is, or nothing any more.
    Followed(Result<Result<StatusSubscription, LinkError>, TaskPanicked>),
    /// The plane has answered to tables.
    Sent(Result<Result<u64, LinkError>, TaskPanicked>),
    /// A plane that this room started has ended.
    #[strum(serialize = "plane-ended")]
    PlaneEnded(Result<Result<LaunchEnd, ProcessError>, TaskPanicked>),
    /// The plane lends its listening sockets no more.
    Lent(Result<(), TaskPanicked>),
    /// Time to try again.
    Again,
}

#[derive(Clone)]
pub struct Args {
    pub logs: Arc<dyn Logs>,
    /// The plane's program.
    pub plane: Arc<dyn Launcher>,
    /// Path of the data plane's socket.
    pub socket: PathBuf,
    /// Told how far the plane serves the routes.
    pub served: watch::Sender<ServedIngress>,
}

pub struct PlaneLink {
    args: Args,
    streams: Streams,
    mesh: PlaneMesh,
    /// `None`: the daemon doesn't know the routes yet.
    ingress: Option<Arc<IngressTable>>,
    /// The same for names.
    dns: Option<Arc<DnsTable>>,
    probes: Option<ProbeTable>,
    /// The routes of the tables that were sent last.
    sent_ingress: Option<Arc<IngressTable>>,
    sent_dns: Option<Arc<DnsTable>>,
    /// The last revision that was given to tables; the plane may know a higher one from an earlier daemon.
    revision: u64,
    acknowledged: u64,
    /// True if the streams have changed since that revision.
    changed: bool,
    plane: Option<PlaneConnection>,
    /// Failed attempts in a row, to reach a plane or to give it its tables: one that answers and can't take them
    /// (its disk is full) is no reason to hurry.
    attempts: u32,
    busy: Option<TaskHandle>,
    sending: Option<TaskHandle>,
    running: Option<TaskHandle>,
    /// True until the plane that was started here is found or has ended. It may live on after another has replaced it.
    is_starting: bool,
    holding: Option<TaskHandle>,
    again: Option<TimerHandle>,
}

type Hand = ActorContext<PlaneLink>;

impl PlaneLink {
    fn connect(&mut self, ctx: &Hand) {
        self.args.served.send_modify(|served| served.table = None);
        self.plane = None;
        self.sending = None;
        let reach = link::connect(self.args.socket.clone(), ctx.timings().ask_deadline);
        self.busy = Some(ctx.spawn_task("connect", reach, Msg::Connected));
    }

    async fn connected(&mut self, ctx: &Hand, result: Result<NewConnection, LinkError>) -> Result<(), Crash> {
        let NewConnection { plane, followed } = match result {
            Ok(connected) => connected,
            Err(error) => {
                info!(%error, "the data plane is unreachable");
                self.start_plane(ctx);
                self.try_again(ctx);
                return Ok(());
            }
        };
        info!(pid = followed.status.pid, revision = followed.status.installed_revision, "plane found");
        self.plane = Some(plane);
        self.is_starting = false;
        let (launcher, socket) = (self.args.plane.clone(), self.args.socket.clone());
        let hold = async move { launcher.hold_sockets(&socket).await };
        self.holding = Some(ctx.spawn_task("hold sockets", hold, Msg::Lent));
        self.revision = self.revision.max(followed.status.installed_revision);
        // Whatever it has: it gets ours.
        self.changed = true;
        self.followed(ctx, Ok(followed)).await
    }

    /// Starts a plane unless one is starting. If another runs after all, ours leaves by itself.
    fn start_plane(&mut self, ctx: &Hand) {
        if !std::mem::replace(&mut self.is_starting, true) {
            let plane = self.args.plane.clone();
            self.running = Some(ctx.spawn_task("plane", async move { plane.run().await }, Msg::PlaneEnded));
        }
    }

    fn try_again(&mut self, ctx: &Hand) {
        self.plane = None;
        self.sending = None;
        self.busy = None;
        self.attempts = self.attempts.saturating_add(1);
        self.again = Some(ctx.send_after(ctx.timings().actor_delay(self.attempts), Msg::Again));
    }

    async fn followed(
        &mut self,
        ctx: &Hand,
        result: Result<StatusSubscription, LinkError>,
    ) -> Result<(), Crash> {
        match result {
            Ok(StatusSubscription { status, more }) => {
                self.busy = Some(ctx.spawn_task("follow", link::follow(more), Msg::Followed));
                self.args.served.send_if_modified(|served| {
                    let name_server = status.name_server.as_deref();
                    let now = ServedIngress {
                        table: served.table.clone(),
                        names: served.names.clone(),
                        trouble: status.ingress_trouble.clone(),
                        name_server: name_server.and_then(|address| address.parse().ok()),
                        lacks_name_server: name_server.is_none(),
                    };
                    let differs = *served != now;
                    *served = now;
                    differs
                });
                let drained = self.streams.drained(&status);
                self.changed |= !drained.is_empty();
                for name in drained {
                    self.streams.release(&name).await;
                }
                self.send(ctx);
            }
            Err(error) => {
                warn!(%error, "the plane is gone");
                self.try_again(ctx);
            }
        }
        Ok(())
    }

    /// Sends the tables if they have changed, one at a time.
    fn send(&mut self, ctx: &Hand) {
        let Some(plane) = self.plane.as_ref().filter(|_| self.changed && self.sending.is_none()) else {
            return;
        };
        self.revision += 1;
        self.changed = false;
        let tables = v1::Tables::from(&Tables {
            revision: self.revision,
            streams: self.streams.table(self.revision),
            mesh: self.mesh.clone(),
            ingress: self.ingress.clone(),
            dns: self.dns.clone(),
            probes: self.probes.clone(),
        });
        let send = plane.clone().set(tables, ctx.timings().ask_deadline * 2);
        self.sending = Some(ctx.spawn_task("send", send, Msg::Sent));
        self.sent_ingress.clone_from(&self.ingress);
        self.sent_dns.clone_from(&self.dns);
    }

    fn sent(&mut self, ctx: &Hand, result: Result<u64, LinkError>) {
        self.sending = None;
        match result {
            Ok(revision) => {
                self.acknowledged = revision;
                self.args.served.send_modify(|served| {
                    served.table.clone_from(&self.sent_ingress);
                    served.names.clone_from(&self.sent_dns);
                });
                self.attempts = 0;
                self.send(ctx);
            }
            Err(error) => {
                warn!(%error, "the data plane didn't accept the tables");
                self.changed = true;
                self.try_again(ctx);
            }
        }
    }

    fn plane_ended(
        &mut self,
        result: Result<Result<LaunchEnd, ProcessError>, TaskPanicked>,
    ) -> Result<(), Crash> {
        (self.running, self.is_starting) = (None, false);
        match result? {
            Ok(LaunchEnd::Elsewhere) => {}
            Ok(LaunchEnd::Status(status)) if status.success() => {
                info!("the plane that was started here has stopped");
            }
            Ok(ended) => warn!(?ended, "the plane that was started here has ended"),
            Err(error) => {
                warn!(error = %Crash::from(error), "failed to start the data plane");
            }
        }
        Ok(())
    }

    async fn news(&mut self, ctx: &Hand, news: OutputEvent) {
        match news {
            OutputEvent::Open { name, workload, log_size, reply } => {
                // The container starts without waiting for a plane: its pipes are held here.
                reply.send(
                    self.streams
                        .open(&name, &workload, log_size)
                        .await
                        .map_err(|error| Crash::from(error).to_string()),
                );
            }
            OutputEvent::Ended { name } => self.streams.ended(&name),
            OutputEvent::Forget { alloc } => self.streams.forget(alloc).await,
            OutputEvent::All(outputs) => {
                if let Err(error) = self.args.plane.keep_small().await {
                    warn!(%error, "failed to trim the data plane's log");
                }
                if !self.streams.compare(&outputs).await {
                    return;
                }
            }
        }
        self.changed = true;
        self.send(ctx);
    }
}

impl kit::Actor for PlaneLink {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &Hand, args: Args) -> Result<Self, Crash> {
        let streams = Streams::found(args.logs.clone()).await?;
        let mut state = Self {
            args,
            streams,
            mesh: PlaneMesh::Unknown,
            ingress: None,
            dns: None,
            probes: None,
            sent_ingress: None,
            sent_dns: None,
            revision: 0,
            acknowledged: 0,
            changed: true,
            plane: None,
            attempts: 0,
            busy: None,
            sending: None,
            running: None,
            is_starting: false,
            holding: None,
            again: None,
        };
        state.connect(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &Hand, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Streams(news) => self.news(ctx, news).await,
            Msg::Mesh(carry) => {
                self.changed |= self.mesh != carry;
                self.mesh = carry;
                self.send(ctx);
            }
            Msg::Ingress(table) => {
                self.changed |= self.ingress.as_ref() != Some(&table);
                self.ingress = Some(table);
                self.send(ctx);
            }
            Msg::Dns(table) => {
                self.changed |= self.dns.as_ref() != Some(&table);
                self.dns = Some(table);
                self.send(ctx);
            }
            Msg::Probes(table) => {
                self.changed |= self.probes.as_ref() != Some(&table);
                self.probes = Some(table);
                self.send(ctx);
            }
            Msg::Connected(result) => self.connected(ctx, result?).await?,
            Msg::Followed(result) => self.followed(ctx, result?).await?,
            Msg::Sent(result) => self.sent(ctx, result?),
            Msg::PlaneEnded(result) => self.plane_ended(result)?,
            Msg::Lent(ended) => ended?,
            Msg::Again => self.connect(ctx),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "plane": self.plane.as_ref().map(PlaneConnection::pid),
            "started_here": self.running.is_some(),
            "revision": self.revision,
            "acknowledged": self.acknowledged,
            "streams": self.streams.count(),
            "attempts": self.attempts,
        })
    }
}
