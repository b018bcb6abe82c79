//! `mill daemon` and `mill dev`: the composition root of a node.

mod containerd;
pub(crate) mod halt;
mod log_fields;
mod log_filter;
mod startup_errors;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::Arc;

use mill_actors::backups::{BackupPlan, OnDisk};
use mill_actors::kit::{ActorTree, TreeEnd};
use mill_actors::raft::PublishedState;
use mill_actors_node::{self as node, backend};
use mill_api::client::ClientError;
use mill_api::daemon::{InitRequest, MeshKind};
use mill_cli::{BackupSettings, CliError, Exit};
use mill_drivers::node_drivers::{Drivers, NodeDrivers};
use mill_drivers_machine::host_drivers::HostDrivers;
use mill_drivers_network::acme::AcmeClient;
use mill_drivers_network::datapath::{KernelDatapath, Mode};
use mill_drivers_network::mesh::KernelMesh;
use mill_drivers_network::net::TlsNet;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_runtime::containers::RuntimeConfig;
use mill_drivers_storage::disk::RealDisk;
use mill_drivers_system::clock::{Clock as _, SystemClock};
use mill_drivers_system::launcher::{DetachedProcess, Starter};
use mill_drivers_system::random::KernelRandom;
use mill_drivers_system::systemd::{NotifyState, ServiceManager};
use mill_drivers_system::{data_directory, host};
use mill_drivers_telemetry::logs::FileLogs;
use mill_drivers_volumes::{check_mirror_support, has_large_sectors};
use mill_local::backup_file;
use mill_model::Timings;
use mill_model::node::NodeOffer;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::memory;
use crate::settings::{Log, NodeConfig, PlaneStarter};
use crate::{doctor, faults, service_notify};
use log_fields::LogFields;

/// OOM score of the daemon, and of a plane and a containerd that it starts. It makes the kernel unwilling to kill
/// them. `mill.service` has the same value.
const OOM_SCORE: i32 = -900;

/// Threads that may wait for a disk, or the kernel, at once. More than a disk has use for: the log of the cluster waits
/// for its disk among them, and must find one when every container of a node hangs on a volume that doesn't answer.
const DISK_THREADS: usize = 512;

/// Runs a node until it is told to stop.
pub(crate) fn run(config: &NodeConfig, dev: bool) -> Result<Exit, CliError> {
    start_logging(&config.log);
    mill_actors::recorder::install_in_daemon();
    // Secrets pass through this process.
    host::forbid_core_dumps();
    host::be_killed_last(OOM_SCORE);
    mill_local::tls::install_provider();
    let timings = Timings::default();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.max_blocking_threads(DISK_THREADS).thread_keep_alive(timings.disk_thread_kept);
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| failed("the runtime can't be started").source(&error))?;
    let lived = runtime.block_on(run_node(config, dev));
    // A write to a disk that hangs keeps its thread for ever; the process needn't wait for it.
    runtime.shutdown_timeout(timings.shutdown_deadline);
    lived
}

async fn run_node(config: &NodeConfig, dev: bool) -> Result<Exit, CliError> {
    // First of all: what is started below isn't left behind by a signal's default.
    let mut signals = Signals::hook()?;
    startup_errors::root()?;
    let config = &config.resolved();
    let timings = Arc::new(Timings::default());
    let home = startup_errors::open(&config.data_dir, &timings).await?;
    let fresh = home.identity().map_err(|error| startup_errors::home(&error, &config.data_dir))?.is_none();
    if !fresh {
        home.keys().map_err(|error| startup_errors::home(&error, &config.data_dir))?;
    }
    let was_member = home.was_member();
    let _machine = startup_errors::claim(config, &timings).await?;
    startup_errors::plane(config)?;
    if !was_member {
        // A node that has containers looks after them, also while another process has its port.
        startup_errors::port(config.listen).await?;
    }
    let mut found = containerd::find(config, &timings).await?;
    let containerd = found.started.take();
    let _claim = startup_errors::containerd(&found.socket, &timings).await?;
    let host = drivers(config, found.socket.clone(), &timings)?;
    let args = arguments(config, Arc::new(home), found, host.drivers, &timings)?;
    let published = args.published.clone();
    choose_mapping(&host.datapath).await;
    let tree = node::start(args, Arc::clone(&timings)).await.map_err(|error| {
        failed("the daemon can't be started").source(&error).hint("run `mill doctor` to find the cause")
    })?;
    let manager = ServiceManager::found();
    let introspect = tree.introspect();
    let mut was_up = was_member;
    let life = async {
        match dev {
            true => become_cluster(&tree, &published, &timings, fresh).await?,
            false => startup_errors::up(&tree.introspect(), &timings).await.map_err(ExitCause::Crashes)?,
        }
        was_up = true;
        manager.tell(&NotifyState::Ready);
        if dev {
            welcome(config);
        }
        run_until_exit(&tree, &manager, &published, &timings).await
    };
    let ended = tokio::select! {
        () = signals.told() => Ok(()),
        () = faults::obey(&introspect, "daemon") => Ok(()),
        ended = life => ended,
    };
    manager.tell(&NotifyState::Stopping);
    let is_shutdown = ended.is_ok() && halt::if_system_stops(&tree, &manager).await;
    let stopped = node::stop(tree, &published, &timings).await;
    if is_shutdown {
        let is_drained = published.cluster.borrow().node_named(&config.name).is_some_and(|node| node.drains);
        host.volumes.stop_mirrors(is_drained).await;
    }
    // A member may have containers, which lean on plane and containerd, also if it became one a moment ago. The disk isn't
    // asked again: one that fails would say that it never was.
    if !was_member && !published.cluster.borrow().is_bootstrapped() {
        startup_errors::end_plane(config);
        if let Some(containerd) = containerd {
            // It has nothing yet; that it stays is a pity and no more.
            let _ = tokio::time::timeout(timings.runtime_deadline, containerd.stop()).await;
        }
    }
    match ended {
        Ok(()) => match stopped {
            Ok(()) => Ok(Exit::Ok),
            Err(error) => Err(failed("not everything stopped in time").source(&error)),
        },
        // What can't be stopped can't be looked into either; the reason is told all the same.
        Err(ExitCause::Refused(error)) => Err(*error),
        Err(ExitCause::Crashes(reason)) => Err(startup_errors::explain(reason, config, was_up)),
    }
}

/// Lives until the tree ends, and gives signs of life meanwhile.
async fn run_until_exit(
    tree: &ActorTree<node::Msg>,
    manager: &ServiceManager,
    published: &PublishedState,
    timings: &Timings,
) -> Result<(), ExitCause> {
    let introspect = tree.introspect();
    tokio::select! {
        ended = tree.ended() => match ended {
            TreeEnd::GaveUp { error } => Err(ExitCause::Crashes(error)),
            TreeEnd::Stopped => Ok(()),
        },
        () = service_notify::notify_service_manager(manager, &introspect, &startup_errors::ROOMS, timings, || status(published)) => Ok(()),
        never = memory::give_back(timings.memory_given_back_every) => match never {},
    }
}

/// Signals that ask the daemon to end.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn hook() -> Result<Self, CliError> {
        let hook =
            |kind| signal(kind).map_err(|error| failed("failed to install signal handlers").source(&error));
        Ok(Self { terminate: hook(SignalKind::terminate())?, interrupt: hook(SignalKind::interrupt())? })
    }

    /// Waits for one.
    async fn told(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Reason why a daemon can't go on.
enum ExitCause {
    /// A step was refused, with a complete error message.
    Refused(Box<CliError>),
    /// A room crashes again and again, for this reason.
    Crashes(String),
}

fn arguments(
    config: &NodeConfig,
    home: Arc<NodeDirectory>,
    found: containerd::ContainerdSetup,
    drivers: Drivers,
    timings: &Arc<Timings>,
) -> Result<node::Args, CliError> {
    let socket = found.socket;
    let capacity = host::capacity()
        .map_err(|error| failed("failed to detect this machine's capacity").source(&error))?;
    let mirrors = check_mirror_support().is_ok();
    let settings = node::Settings {
        name: config.name.clone(),
        advertise: config.advertise.unwrap_or_else(host::default_address),
        advertise_said: config.advertise.is_some(),
        listen: config.listen,
        socket: config.socket.clone(),
        capacity,
        allowed: config.allowed.clone(),
        cgroup_parent: config.cgroup_parent.clone(),
        private_paths: vec![
            config.data_dir.clone(),
            state_dir(config),
            config.socket.clone(),
            socket.clone(),
        ],
        offer: NodeOffer {
            mounts: config.mounts.clone(),
            used_networks: used_networks(config),
            mirrors,
            large_sectors: mirrors && has_large_sectors(&config.data_dir.join(data_directory::VOLUMES)),
            ..NodeOffer::default()
        },
        version: crate::VERSION.to_owned(),
    };
    let now = Arc::new(|| SystemClock.now());
    let logs = FileLogs::new(config.data_dir.join("allocs"), now, timings.log_poll);
    let node = doctor::Node { containerd: Some(socket), ..doctor::Node::of(config) };
    let datapath = drivers.datapath.clone();
    let doctor: backend::Doctor = Arc::new(move || {
        let node = doctor::Node { mode: Some(datapath.mode()), ..node.clone() };
        Box::pin(async move { doctor::findings(&node).await })
    });
    let (plane, identity) = (plane(config)?, Arc::clone(&home));
    Ok(node::Args {
        settings,
        home,
        outside: NodeDrivers {
            drivers,
            disk: Arc::new(RealDisk),
            random: Arc::new(KernelRandom),
            logs: Arc::new(logs),
            plane: Arc::new(plane),
            net: Arc::new(TlsNet::default()),
            mesh: Arc::new(KernelMesh::new(&config.data_dir)),
            acme: Arc::new(AcmeClient::new(Arc::clone(timings))),
        },
        published: PublishedState::default(),
        containerd: found.own,
        plane_socket: config.plane_socket.clone(),
        doctor,
        backups: config.backups.clone().map(|backups| plan(backups, config.socket.clone(), identity)),
    })
}

fn drivers(config: &NodeConfig, socket: PathBuf, timings: &Arc<Timings>) -> Result<HostDrivers, CliError> {
    let runtime = RuntimeConfig {
        socket,
        cgroup_parent: config.cgroup_parent.clone(),
        state: state_dir(config).join("containers"),
    };
    let seal = ClusterSeal::of_home(&config.data_dir).with_memory(&config.plane_socket);
    HostDrivers::new(&config.data_dir, &runtime, config.registries.clone(), seal, timings).map_err(|error| {
        failed("containers can't be run on this machine")
            .source(&error)
            .hint("run `mill doctor` to find the cause")
    })
}

/// The node is its own client: what a user gets from `mill backup create` is what is written here.
fn plan(settings: BackupSettings, socket: PathBuf, home: Arc<NodeDirectory>) -> BackupPlan {
    let (schedule, directory) = (settings.schedule.clone(), settings.directory.clone());
    let newest: OnDisk<_> = Arc::new(move || {
        let (directory, home) = (directory.clone(), Arc::clone(&home));
        let find = spawn_blocking(move || {
            let cluster = home.identity().ok()??.cluster;
            backup_file::newest(&directory, |name| mill_cli::is_backup(&cluster, name))
        });
        Box::pin(async move { find.await.unwrap_or_default() })
    });
    let write: OnDisk<_> = Arc::new(move || {
        let (settings, socket, runtime) = (settings.clone(), socket.clone(), Handle::current());
        let write = spawn_blocking(move || runtime.block_on(mill_cli::write_backup(&socket, &settings)));
        Box::pin(
            async move { write.await.map_err(|error| error.to_string())?.map_err(|error| error.in_a_line()) },
        )
    });
    BackupPlan { schedule, newest, write }
}

/// Lists the networks that the container network must avoid.
fn used_networks(config: &NodeConfig) -> Vec<mill_model::Ipv4Net> {
    mill_drivers_network::mesh::used_networks(&config.data_dir).unwrap_or_else(|error| {
        tracing::warn!(error = mill_drivers_system::error_chain(&error), "the node's routes can't be read");
        vec![]
    })
}

/// Chooses how ports are mapped, for the lifetime of this daemon. Running containers stay as they were started.
async fn choose_mapping(datapath: &KernelDatapath) {
    match datapath.choose().await {
        Mode::Kernel => tracing::info!("ports are mapped by the kernel"),
        Mode::Fallback { reason } => {
            tracing::warn!(reason, "the kernel maps no ports: programs must listen on $PORT");
        }
    }
}

/// Returns the starter of a plane, used if none is found: a unit of the service manager, or this daemon. The daemon
/// starts this same program, which writes its errors to a file.
fn plane(config: &NodeConfig) -> Result<Starter, CliError> {
    if config.plane == PlaneStarter::Unit {
        return Ok(Starter::Unit);
    }
    let mut arguments: Vec<OsString> = vec!["plane".into(), "--data-dir".into()];
    arguments.push(config.data_dir.clone().into());
    arguments.extend(["--plane-socket".into(), config.plane_socket.clone().into()]);
    DetachedProcess::myself(arguments, config.data_dir.join("plane.log"))
        .map(Starter::Here)
        .map_err(|error| failed("failed to start the data plane").source(&error))
}

/// Returns the directory for state that doesn't survive a reboot. It is beside the control socket.
fn state_dir(config: &NodeConfig) -> PathBuf {
    config.socket.parent().map_or_else(|| PathBuf::from("/run/mill"), std::path::Path::to_owned)
}

/// `mill dev` needs no `mill init`: the first start makes the cluster.
async fn become_cluster(
    tree: &ActorTree<node::Msg>,
    published: &PublishedState,
    timings: &Timings,
    fresh: bool,
) -> Result<(), ExitCause> {
    let introspect = tree.introspect();
    let crashing = startup_errors::crashing(&introspect, timings);
    let begin = async {
        if !fresh {
            // A leader has applied all entries that were committed before. There is no time limit: a log that never
            // comes up shows as an actor that crashes.
            let mut role = published.role.subscribe();
            let leads = role.wait_for(|role| role.is_leading).await.is_ok();
            if leads && published.cluster.borrow().is_bootstrapped() {
                return Ok(());
            }
        }
        let request = InitRequest { mesh: Some(MeshKind::None), ..InitRequest::default() };
        let deadline = timings.write_deadline * 3;
        let answer = tree.root().ask(deadline, |reply| node::Msg::Init { request, reply }).await;
        match answer {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refused)) => {
                Err(ExitCause::Refused(Box::new(ClientError::Refused(Box::new(refused)).into())))
            }
            // Who crashed over it says more than that it did.
            Err(error) => {
                let crash = startup_errors::last_crash(&introspect).await;
                Err(ExitCause::Crashes(crash.unwrap_or_else(|| error.to_string())))
            }
        }
    };
    tokio::select! {
        begun = begin => begun,
        reason = crashing => Err(ExitCause::Crashes(reason)),
    }
}

/// Returns the status that the service manager shows for a healthy node.
fn status(published: &PublishedState) -> String {
    let cluster = published.cluster.borrow();
    match cluster.is_bootstrapped() {
        false => "belongs to no cluster: waits for `mill init`".to_owned(),
        true => {
            let role = if published.role.borrow().is_leading { "leads" } else { "follows" };
            format!("{role}; projects: {}", cluster.projects.len())
        }
    }
}

/// Told to a person in front of a terminal; a log has it in the daemon's own words.
fn welcome(config: &NodeConfig) {
    if std::io::stderr().is_terminal() {
        mill_cli::say(&format!(
            "mill dev is running; Ctrl-C stops it, containers keep running\nnext, in another \
             terminal: MILL_SOCKET={} mill deploy -f hello.kdl",
            config.socket.display()
        ));
    }
}

pub(crate) fn start_logging(log: &Log) {
    let filter = log_filter::from_setting(&log.filter);
    let to_stderr = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Refused only if logging was started before.
    let _ = match log.json {
        true => to_stderr.json().try_init(),
        false => to_stderr.with_ansi(std::io::stderr().is_terminal()).fmt_fields(LogFields).try_init(),
    };
}

pub(crate) fn failed(message: &str) -> CliError {
    CliError::new(Exit::Failed, message)
}
