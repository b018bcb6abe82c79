//! Runs the data plane, the process on which running containers depend: the root of its actor tree, and its
//! communication with the daemon.
//!
//! - owns: the tables, the logs, the mesh if the kernel has none, and the socket at which the daemon finds them
//! - messages from: its own server, when that ends
//! - fails when: the socket isn't available
//! - restarted by: itself, up to the budget; then the process ends and is started anew (by the daemon's link, or by
//!   systemd)
//!
//! The data plane makes no decisions. It keeps the last received tables on disk, so that it continues to capture
//! after its own crash while the daemon is down. A lock refuses a second data plane on the same directory.

mod carry;
mod firewall;
mod ingress;
mod logs;
mod name_server;
mod names;
mod pause_limit;
mod probes;
#[cfg(test)]
mod process_tests;
mod routes;
mod rpc;
mod tables;
#[cfg(test)]
mod tests;
mod tunnel;
mod wire;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mill_drivers_network::dns;
use mill_drivers_network::ingress::Ingress;
use mill_drivers_network::mesh::Mesh;
use mill_drivers_pki::node_directory::CLONED;
use mill_drivers_system::cgroups::Freezer;
use mill_drivers_system::process::{AtomicFile, Lock, ProcessError, listen};
use mill_drivers_telemetry::logs::Logs;
use mill_model::Timings;
use mill_rpc::v1::plane_server::PlaneServer;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use thiserror::Error;
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;

use crate::introspect;
use crate::kit::{self, ActorContext, ActorTree, Crash, Restart, StartError, TaskHandle, TaskPanicked};
use logs::{Progress, Readers};
use name_server::NameServer;
use pause_limit::PauseLimit;
use tunnel::Tunnel;

pub use carry::read_peers;
pub use probes::{ProbeServer, ProbeTable};
pub use routes::{read_port, read_traffic};
pub(crate) use wire::UnreadableTables;
pub(crate) use wire::{LogStream, Tables, stream_name};

/// Threads that may wait for the disk at once: the plane stays small, and one slow disk is one slow disk.
const DISK_THREADS: usize = 4;

#[derive(Debug, Clone)]
pub struct Config {
    /// Its own directory, `<data>/plane`.
    pub data: PathBuf,
    /// Its socket, `/run/mill/plane.sock`.
    pub socket: PathBuf,
    pub name_server: Arc<dyn dns::NameServer>,
    pub probes: ProbeServer,
    pub freezer: Arc<dyn Freezer>,
    /// The state directory of the daemon's datapath. `None` if the plane leaves the firewall alone.
    pub datapath_state: Option<PathBuf>,
}

/// Error of starting a data plane.
#[derive(Debug, Error)]
pub enum PlaneError {
    /// Another one runs on this directory, or it can't be used.
    #[error("the data plane's directory can't be used")]
    Directory { source: ProcessError },
    /// A room didn't start.
    #[error("the plane didn't start")]
    Start { source: StartError },
}

/// Starts a plane: the one composition of it, for the program and for tests.
///
/// # Errors
/// Another plane has the directory; the socket or the disk refuses.
pub fn start(
    config: Config,
    logs: Arc<dyn Logs>,
    mesh: Arc<dyn Mesh>,
    ingress: Arc<dyn Ingress>,
    timings: Arc<Timings>,
) -> BoxFuture<'static, Result<ActorTree<Msg>, PlaneError>> {
    Box::pin(async move {
        let lock =
            Lock::take(&config.data.join("lock")).map_err(|source| PlaneError::Directory { source })?;
        let args = Args { config, logs, mesh, ingress, _lock: Arc::new(lock) };
        ActorTree::start::<Plane>("plane", args, timings).await.map_err(|source| PlaneError::Start { source })
    })
}

/// The runtime that a plane's process wants: one thread, and few that wait for the disk.
///
/// # Errors
/// The kernel's.
pub fn runtime(timings: &Timings) -> io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .max_blocking_threads(DISK_THREADS)
        .thread_keep_alive(timings.disk_thread_kept)
        .build()
}

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The server has ended, which it never should.
    Served(Result<Result<(), tonic::transport::Error>, TaskPanicked>),
}

#[derive(Clone)]
pub struct Args {
    config: Config,
    logs: Arc<dyn Logs>,
    mesh: Arc<dyn Mesh>,
    ingress: Arc<dyn Ingress>,
    /// Held for as long as the tree has a life to begin.
    _lock: Arc<Lock>,
}

/// The room at the root.
pub struct Plane {
    config: Config,
    progress: watch::Receiver<Progress>,
    _serving: TaskHandle,
}

impl kit::Actor for Plane {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let (published, tables_seen) = watch::channel(Arc::default());
        let (progress, progress_seen) = watch::channel(Progress::default());
        let kept = AtomicFile::at(args.config.data.join("tables"));
        let tables =
            ctx.spawn_child::<tables::Keeper>("tables", tables::Args { kept, published }, Restart::OnCrash)?;
        let clone_mark = args.config.data.with_file_name(CLONED);
        let args_of_tunnel = tunnel::Args { mesh: args.mesh, clone_mark, tables: tables_seen.clone() };
        let tunnel = ctx.spawn_child::<Tunnel>("tunnel", args_of_tunnel, Restart::Forever)?;
        let (trouble, ingress_trouble) = watch::channel(None);
        let ingress = args.ingress.clone();
        let traffic = Arc::new(move || ingress.traffic());
        let ingress = args.ingress.clone();
        let take_spans = Arc::new(move || ingress.take_spans());
        let ingress = args.ingress.clone();
        let open_requests = Arc::new(move |replicas: &_| ingress.open_requests(replicas));
        let ingress = args.ingress.clone();
        let ports = Arc::new(move || {
            let ingress = ingress.clone();
            async move { ingress.ports().await }.boxed()
        });
        let args_of_ingress = ingress::Args { ingress: args.ingress, tables: tables_seen.clone(), trouble };
        ctx.spawn_child::<ingress::Ingress>("ingress", args_of_ingress, Restart::Forever)?;
        let (address, name_server) = watch::channel(None);
        let server = Arc::clone(&args.config.name_server);
        let args_of_name_server = name_server::Args { tables: tables_seen.clone(), address, server };
        ctx.spawn_child::<NameServer>("name-server", args_of_name_server, Restart::Forever)?;
        let probes = probes::Args { tables: tables_seen.clone(), server: args.config.probes.clone() };
        ctx.spawn_child::<probes::Probes>("probes", probes, Restart::Forever)?;
        let freezer = Arc::clone(&args.config.freezer);
        let pause_limit = PauseLimit::new(tables_seen.clone(), freezer, ctx.timings().backup_pause_max);
        ctx.spawn_job("pause-limit", move || pause_limit.clone())?;
        if let Some(state) = args.config.datapath_state.clone() {
            ctx.spawn_job("firewall", move || firewall::Firewall::new(state.clone()))?;
        }
        let readers = logs::Args { logs: args.logs, tables: tables_seen, progress };
        ctx.spawn_child::<Readers>("logs", readers, Restart::OnCrash)?;
        let listener = listen(&args.config.socket)?;
        let rpc = rpc::Rpc {
            tables,
            tunnel,
            progress: progress_seen.clone(),
            ingress_trouble,
            name_server,
            traffic,
            take_spans,
            open_requests,
            ports,
            timings: Arc::clone(ctx.timings()),
        };
        let tree = ctx.introspect();
        let server = Server::builder()
            .add_service(PlaneServer::new(rpc))
            .add_service(introspect::Service::server(move || Some(tree.clone())))
            .serve_with_incoming(UnixListenerStream::new(listener));
        let _serving = ctx.spawn_task("serve", server, Msg::Served);
        Ok(Self { config: args.config, progress: progress_seen, _serving })
    }

    async fn handle(&mut self, _me: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Served(ended) => {
                ended??;
                Err(Crash::because("the server ended"))
            }
        }
    }

    fn observe(&self) -> Value {
        json!({
            "socket": self.config.socket,
            "data": self.config.data,
            "installed_revision": self.progress.borrow().revision,
        })
    }
}
