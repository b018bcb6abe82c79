//! `mill plane`: the process that running containers and their visitors depend on.

mod replace;

use std::sync::Arc;

use mill_actors::kit::{ActorTree, TreeEnd};
use mill_actors::plane;
use mill_cli::{CliError, Exit};
use mill_drivers_network::mesh::TunnelMesh;
use mill_drivers_network::net::TlsNet;
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_system::cgroups::{CgroupFreezer, Cgroups};
use mill_drivers_system::clock::{Clock as _, SystemClock};
use mill_drivers_system::handover::{self, Inheritance, Launch, Replacement, SocketStore};
use mill_drivers_system::process::{Lock, allow_all_files};
use mill_drivers_system::systemd::{FdStore, NotifyState, ServiceManager};
use mill_drivers_telemetry::logs::FileLogs;
use mill_edge::{DnsServer, HttpIngress};
use mill_model::Timings;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::daemon::{failed, start_logging};
use crate::faults;
use crate::memory;
use crate::service_notify;
use crate::settings::PlaneConfig;

/// Actors without which a plane isn't one. They never wait for a disk.
const ROOMS: [&str; 2] = ["plane", "plane/logs"];

/// The parts of a plane that outlive its actors.
struct Process<'a> {
    config: &'a PlaneConfig,
    timings: Arc<Timings>,
    manager: ServiceManager,
    pipes: FdStore,
    sockets: SocketStore,
    ingress: HttpIngress,
}

/// Runs a plane until it is told to stop, or another one has taken its place.
pub(crate) fn run(config: &PlaneConfig) -> Result<Exit, CliError> {
    if config.replaces {
        return replace::run(config);
    }
    start_logging(&config.log);
    mill_actors::recorder::install_in_plane();
    allow_all_files();
    let manager = ServiceManager::found();
    // Before anything else has a descriptor.
    let (pipes, stored) = FdStore::found(&manager);
    let (launch, Inheritance { sockets, watchdog }) = match Launch::found() {
        None => (None, Inheritance { sockets: stored, watchdog: manager.watchdog() }),
        Some((launch, Ok(inheritance))) => (Some(launch), inheritance),
        Some((_, Err(error))) => return Err(failed("the running data plane didn't hand over").source(&error)),
    };
    let (timings, sockets) = (Arc::new(Timings::default()), SocketStore::new(pipes.clone(), sockets));
    let seal = ClusterSeal::of_home(&config.data_dir).with_memory(&config.socket);
    let ingress = HttpIngress::new(seal, sockets.clone(), Arc::clone(&timings));
    let process =
        Process { config, timings, manager: manager.with_watchdog(watchdog), pipes, sockets, ingress };
    let runtime = plane::runtime(&process.timings);
    let runtime = runtime.map_err(|error| failed("the runtime can't be started").source(&error))?;
    let lived = runtime.block_on(process.live(launch));
    // A write to a disk that hangs keeps its thread for ever; the process needn't wait for it.
    runtime.shutdown_timeout(process.timings.shutdown_deadline);
    lived
}

impl Process<'_> {
    async fn live(&self, launch: Option<Launch>) -> Result<Exit, CliError> {
        let Self { timings, manager, .. } = self;
        let terminate = signal(SignalKind::terminate());
        let mut terminate =
            terminate.map_err(|error| failed("failed to install signal handlers").source(&error))?;
        let tree = self.start().await?;
        let path = handover::socket_beside(&self.config.socket);
        let replacement = handover::listen(&path, &self.sockets, manager, timings.accept_rest);
        let replacement =
            replacement.map_err(|error| failed("failed to start the data plane").source(&error))?;
        manager.tell(&NotifyState::Ready);
        if let Some(launch) = launch {
            launch.confirm();
        }
        let introspect = tree.introspect();
        let status = || format!("pipes and sockets kept across restarts: {}", self.pipes.names().len());
        let replacement = tokio::select! {
            _ = terminate.recv() => None,
            replacement = replacement => Some(replacement),
            () = faults::obey(&introspect, "plane") => None,
            () = service_notify::notify_service_manager(manager, &introspect, &ROOMS, timings, status) => None,
            never = memory::give_back(timings.memory_given_back_every) => match never {},
            ended = tree.ended() => match ended {
                TreeEnd::GaveUp { error } => return Err(failed("the data plane failed").because(error)),
                TreeEnd::Stopped => None,
            }
        };
        drop(introspect);
        self.ingress.retire();
        match replacement {
            Some(replacement) => self.make_room(tree, replacement, &mut terminate).await?,
            None => {
                manager.tell(&NotifyState::Stopping);
                // Answers may come through the mesh, which the actors carry.
                self.answer_visitors().await;
                self.stop(tree).await?;
            }
        }
        Ok(Exit::Ok)
    }

    async fn start(&self) -> Result<ActorTree<plane::Msg>, CliError> {
        let (data, now) = (&self.config.data_dir, Arc::new(|| SystemClock.now()));
        let logs = FileLogs::new(data.join("allocs"), now, self.timings.log_poll).kept_in(self.pipes.clone());
        let name_server =
            Arc::new(DnsServer { store: self.sockets.clone(), timings: Arc::clone(&self.timings) });
        let probes = plane::ProbeServer::new(Arc::new(TlsNet::default()), |parent| {
            Cgroups::detect(parent).ok()?.running().ok()
        });
        let place = plane::Config {
            data: data.join("plane"),
            socket: self.config.socket.clone(),
            name_server,
            probes,
            datapath_state: self.config.socket.parent().map(|run| run.join("containers")),
            freezer: Arc::new(CgroupFreezer::default()),
        };
        let started = plane::start(
            place,
            Arc::new(logs),
            Arc::new(TunnelMesh::new(data)),
            Arc::new(self.ingress.clone()),
            Arc::clone(&self.timings),
        );
        started.await.map_err(|error| {
            failed("failed to start the data plane")
                .source(&error)
                .hint("if a data plane is already running, the daemon uses it; you don't need to start one")
        })
    }

    async fn stop(&self, tree: ActorTree<plane::Msg>) -> Result<(), CliError> {
        let stopped = tree.stop(self.timings.shutdown_deadline).await;
        stopped.map_err(|error| failed("not everything stopped in time").source(&error))
    }

    /// Leaves everything to the next plane but the connections that this one has, and serves those to their end.
    async fn make_room(
        &self,
        tree: ActorTree<plane::Msg>,
        replacement: Replacement,
        terminate: &mut Signal,
    ) -> Result<(), CliError> {
        self.stop(tree).await?;
        // The last tasks drop the lock a moment after the actors.
        let lock = self.config.data_dir.join("plane/lock");
        let unlocked = async {
            while Lock::take(&lock).is_err() {
                sleep(self.timings.lock_look).await;
            }
        };
        let _ = timeout(self.timings.lock_patience, unlocked).await;
        // The next plane stores those that it captures. It wouldn't know of the others.
        self.pipes.keep_only(|_| false);
        if let Err(error) = replacement.complete(&self.sockets, &self.manager) {
            self.answer_visitors().await;
            return Err(failed("no new data plane took over").source(&error));
        }
        self.sockets.release();
        info!("a new data plane has taken over; exiting after the last connection closes");
        tokio::select! {
            _ = timeout(self.timings.visitors_kept, self.ingress.until_deserted()) => {}
            _ = terminate.recv() => self.answer_visitors().await,
        }
        Ok(())
    }

    async fn answer_visitors(&self) {
        if timeout(self.timings.visitors_answered_deadline, self.ingress.until_answered()).await.is_err() {
            warn!("the data plane is exiting with requests in flight");
        }
    }
}
