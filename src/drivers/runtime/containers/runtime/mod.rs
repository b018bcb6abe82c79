//! Implements [`Containers`] with containerd's containers and tasks, and runc below.
//!
//! One container has: a record and a writable snapshot of the same name, a task (a shim and a process), the writing
//! ends of its FIFOs in the shim, a cgroup `PARENT/NAME`, an entry by which the kernel maps its ports, and in memory
//! the description of its process and the files of its secrets. While the container is being created a lease holds
//! the snapshot; afterwards the record holds it. runc keeps its own state of the container in a directory. The record
//! is created before the task and removed after it, so that everything that a kill -9 leaves is found by name.
//!
//! The directory of a removed snapshot is deleted by containerd's next garbage collection. The collection mostly
//! follows at once, but was seen to miss a snapshot. `Images::remove_unused`, which forces a collection, removes the
//! rest.
//!
//! The cgroup tells if memory ran out. It lives until the task is deleted. containerd's `TaskOOM` events aren't used:
//! they give no more information, arrive twice, and are lost while no client listens.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use containerd_client::services::v1 as api;
use containerd_client::types::v1::{Process, Status};
use futures::future::BoxFuture;
use mill_model::{AllocId, Bytes, ContainerName, Failure, ImageRef, Millicores, Timestamp, Timings};

use super::{
    ContainerError, ContainerInfo, Containers, ExecOutcome, ExecOverrides, ExecRequest, ExecSession, Exit,
    Launch, Running, Signal, StartError, State,
};
use crate::containerd::{Containerd, RuntimeError, timestamp};
use init_handoff::Memory;
use mill_drivers_network::datapath::{Datapath as _, KernelDatapath, Mapping};
use mill_drivers_system::cgroups::{Account, CgroupError, Cgroups, Usage};
use mill_drivers_system::files;
use mill_drivers_system::files::NamedLocks;
use resolv_conf::ResolvConfCopy;
pub(super) use told::start_error;

mod apparmor;
mod binds;
mod bundle;
mod disk_use;
mod end;
mod ended_files;
mod exec;
mod expiry;
mod file_images;
mod host;
mod init_handoff;
pub(super) mod layer;
mod names;
mod resolv_conf;
mod shims;
mod start;
mod told;

/// The shim that runc is run by.
const SHIM: &str = "io.containerd.runc.v2";

/// Label of a container's record: the number of the signal that asks it to stop.
const STOP_LABEL: &str = "mill.stop-signal";

/// Label of a container's record: how its ports are mapped. An entry that is lost is put back from it.
const MAPPING_LABEL: &str = "mill.mapping";

/// Prefix of the lease that holds a container's snapshot while it is being made.
pub(crate) const LEASE_PREFIX: &str = "mill-start-";

/// Time after which a freeze that may be deadlocked starts again. It doubles, because a slow `fsync` also delays a freeze.
const FIRST_THAW_AFTER: Duration = Duration::from_secs(1);

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Paths and names that one Mill uses for its containers.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    pub socket: PathBuf,
    /// The cgroup, from each hierarchy's root, that holds those of all containers: `/mill`. Two Mills on one machine
    /// need two: each takes what it doesn't know in its own for a leftover.
    pub cgroup_parent: String,
    /// A directory of this Mill's own for what doesn't survive a reboot (`/run/mill/containers`): runc's state, the
    /// FIFOs of executed programs, and a memory file system. The same after each restart.
    pub state: PathBuf,
}

/// Containers of one containerd. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Runtime {
    shared: Arc<RuntimeState>,
}

#[derive(Debug)]
struct RuntimeState {
    containerd: Containerd,
    cgroups: Cgroups,
    account: Mutex<Account>,
    disk_use: disk_use::DiskUse,
    /// Held while an empty volume is prepared, by its directory.
    volume_locks: NamedLocks,
    host: super::oci::HostFacts,
    /// FIFOs of executed programs.
    fifos: PathBuf,
    /// Given to runc, whose own default is shared by all containerds of a machine: equal names would clash there.
    runc_root: PathBuf,
    memory: Memory,
    resolv_conf: ResolvConfCopy,
    bundles: bundle::Bundles,
    lost_shims: shims::LostShims,
    datapath: KernelDatapath,
    profiles: Arc<apparmor::Profiles>,
    /// Id of the machine's boot (random(4)).
    boot: String,
    /// Executed programs so far, with the time of this Mill's start as their names.
    execs: AtomicU64,
    born: Timestamp,
}

impl Runtime {
    /// Finds out what the node has; containerd isn't asked yet.
    ///
    /// # Errors
    /// The node has no cgroups, or its `/proc` or the directory for state can't be used.
    pub fn new(config: &RuntimeConfig, timings: Arc<Timings>) -> Result<Self, ContainerError> {
        let cgroups = Cgroups::detect(&config.cgroup_parent)?;
        let host = host::facts(&cgroups)?;
        files::create_private_state(&config.state).map_err(|source| ContainerError::State {
            path: config.state.clone(),
            source: Arc::new(source),
        })?;
        let fifos = config.state.join("exec");
        exec::empty(&fifos)?;
        let shared = RuntimeState {
            containerd: Containerd::new(&config.socket, timings),
            datapath: KernelDatapath::new(&cgroups, &config.state),
            cgroups,
            profiles: Arc::default(),
            account: Mutex::default(),
            disk_use: disk_use::DiskUse::default(),
            volume_locks: NamedLocks::default(),
            host,
            fifos,
            runc_root: config.state.join("runc"),
            memory: Memory::at(config.state.join("memory")),
            resolv_conf: ResolvConfCopy::below(&config.state),
            bundles: bundle::Bundles::of(&config.socket),
            lost_shims: shims::LostShims::of(&config.socket),
            boot: std::fs::read_to_string(BOOT_ID).unwrap_or_default().trim().to_owned(),
            execs: AtomicU64::new(0),
            born: std::time::SystemTime::now().into(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Prepares what every container start needs, so that the first start doesn't have to wait: a memory file system,
    /// the program with which each container begins, and the AppArmor profiles. Callers that start containers should
    /// call this first. It can be called at any time and repeatedly.
    ///
    /// # Errors
    /// The file system can't be mounted or written.
    pub fn prepare(&self) -> Result<(), ContainerError> {
        self.shared.profiles.prepare();
        let memory = &self.shared.memory;
        memory.prepare().map_err(|source| ContainerError::State {
            path: memory.folder().to_owned(),
            source: Arc::new(source),
        })
    }

    /// The connection, to ask for containerd's version.
    pub fn containerd(&self) -> &Containerd {
        &self.shared.containerd
    }

    /// The node's cgroups.
    pub fn cgroups(&self) -> &Cgroups {
        &self.shared.cgroups
    }

    /// Returns the datapath that maps the containers' ports.
    pub fn datapath(&self) -> &KernelDatapath {
        &self.shared.datapath
    }
}

#[async_trait]
impl Containers for Runtime {
    fn boot(&self) -> String {
        self.shared.boot.clone()
    }

    fn profile_failure(&self) -> Option<String> {
        self.shared.profiles.failure()
    }

    async fn start_when(
        &self,
        launch: &Launch,
        may: BoxFuture<'_, Result<(), Failure>>,
    ) -> Result<Running, StartError> {
        self.shared.start(launch, may).await
    }

    async fn list(&self, alloc: &AllocId) -> Result<Vec<ContainerInfo>, ContainerError> {
        let mut found = vec![];
        for record in self.shared.containerd.records(&format!("{alloc}.")).await? {
            let Ok(name) = record.id.parse::<ContainerName>() else { continue };
            if let Some(error) =
                self.shared.cgroups.set_frozen(&record.id, false).err().filter(|error| !error.is_not_found())
            {
                tracing::warn!(container = %name, %error, "a container may still be frozen");
            }
            // Forget programs that a dead Mill executed in the container. A failure must not hide that the container
            // runs.
            if let Err(error) = self.shared.forget_executed(&name).await {
                tracing::warn!(container = %name, %error, "failed to clean up exec processes of an earlier daemon");
            }
            // Each by itself: for a list of all tasks containerd asks every shim of the node.
            let task = self.shared.task(&name).await?;
            let state = self.shared.state(&name, task.as_ref(), record.created_at);
            let is_kept = |(key, _): &(String, _)| {
                key != STOP_LABEL && key != MAPPING_LABEL && !key.starts_with(file_images::LABEL_PREFIX)
            };
            let labels = record.labels.into_iter().filter(is_kept).collect();
            found.push(ContainerInfo { name, labels, state });
        }
        Ok(found)
    }

    async fn wait(&self, name: &ContainerName) -> Result<Exit, ContainerError> {
        self.shared.wait(name).await
    }

    async fn signal(&self, name: &ContainerName, signal: Signal) -> Result<(), ContainerError> {
        self.shared.kill(name, signal, false).await
    }

    async fn limit_cpu(&self, name: &ContainerName, cpu: Millicores) -> Result<(), ContainerError> {
        let limited = self.shared.cgroups.limit_cpu(&name.to_string(), cpu);
        limited.map_err(|error| match error.is_not_found() {
            true => ContainerError::NotFound { name: name.clone() },
            false => error.into(),
        })
    }

    fn extend_lease(&self, name: &ContainerName, until: tokio::time::Instant) -> Result<(), ContainerError> {
        let runs = self.shared.memory.runs(name);
        expiry::write(&runs, until).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => ContainerError::NotFound { name: name.clone() },
            _ => ContainerError::State { path: runs, source: Arc::new(error) },
        })
    }

    async fn pause(&self, name: &ContainerName) -> Result<(), ContainerError> {
        let (cgroups, timings, group) =
            (&self.shared.cgroups, self.shared.containerd.timings(), name.to_string());
        let begun = tokio::time::Instant::now();
        let mut thaw_after = FIRST_THAW_AFTER;
        // cgroup v1 may stop halfway, and goes on when it is told again.
        while !cgroups.set_frozen(&group, true).and_then(|()| cgroups.is_frozen(&group))? {
            if begun.elapsed() >= timings.backup_pause_max {
                return Err(ContainerError::NotFrozen { name: name.clone() });
            }
            // `execve` waits for the other threads of its process to end, as in each `runc exec`. Frozen ones never do.
            if cgroups.has_own_freezer() && begun.elapsed() >= thaw_after {
                cgroups.set_frozen(&group, false)?;
                thaw_after *= 2;
            }
            tokio::time::sleep(timings.freeze_look).await;
        }
        Ok(())
    }

    async fn resume(&self, name: &ContainerName) -> Result<(), ContainerError> {
        let (cgroups, group) = (&self.shared.cgroups, name.to_string());
        let was_frozen = cgroups.is_frozen(&group);
        cgroups.set_frozen(&group, false)?;
        was_frozen?.then_some(()).ok_or_else(|| ContainerError::NotFrozen { name: name.clone() })
    }

    async fn open_root(&self, name: &ContainerName) -> Result<File, ContainerError> {
        self.shared.open_in_proc(name, "root").await
    }

    async fn open_layer(&self, image: &ImageRef, layer: &Path) -> Result<File, StartError> {
        self.shared.open_layer(image, layer).await
    }

    async fn open_network(&self, name: &ContainerName) -> Result<File, ContainerError> {
        self.shared.open_in_proc(name, NETWORK_NAMESPACE).await
    }

    async fn stop_signal(&self, name: &ContainerName) -> Result<Signal, ContainerError> {
        let record = self.shared.record(name).await?;
        let number = record.labels.get(STOP_LABEL).and_then(|text| text.parse().ok());
        Ok(number.and_then(Signal::from_number).unwrap_or(Signal::TERM))
    }

    async fn exec_with(
        &self,
        name: &ContainerName,
        argv: &[String],
        overrides: ExecOverrides,
        deadline: Duration,
    ) -> Result<ExecOutcome, ContainerError> {
        self.shared.outside_pauses(name, || self.shared.exec(name, argv, overrides.clone(), deadline)).await
    }

    async fn attach(
        &self,
        name: &ContainerName,
        wanted: &ExecRequest,
    ) -> Result<ExecSession, ContainerError> {
        let attach = || async {
            let root = if wanted.has_tools { Some(self.open_root(name).await?) } else { None };
            self.shared.attach(name, wanted, root).await
        };
        self.shared.outside_pauses(name, attach).await
    }

    async fn open_input(&self, name: &ContainerName) -> Result<ExecSession, ContainerError> {
        self.shared.open_input(name).await
    }

    async fn usage(&self) -> Result<BTreeMap<ContainerName, Usage>, ContainerError> {
        let shared = Arc::clone(&self.shared);
        // The kernel computes what is read, under locks of its own.
        let look = move || {
            // What is remembered is numbers that are read anew if need be: a look that panicked left none of them half.
            let mut account = shared.account.lock().unwrap_or_else(PoisonError::into_inner);
            account.look(&shared.cgroups)
        };
        let look = tokio::task::spawn_blocking(look).await;
        let used = look.unwrap_or(Err(CgroupError::Interrupted))?;
        Ok(used.into_iter().filter_map(|(name, usage)| Some((name.parse().ok()?, usage))).collect())
    }

    async fn probe(&self, within: Duration) -> Result<(), ContainerError> {
        Ok(self.shared.containerd.version_within(within).await.map(drop)?)
    }

    async fn disk_use(&self) -> BTreeMap<ContainerName, Bytes> {
        self.shared.disk_use.get().await
    }

    async fn remove(&self, name: &ContainerName) -> Result<(), ContainerError> {
        self.shared.remove(name).await
    }

    async fn mapped(&self) -> Result<BTreeMap<ContainerName, Mapping>, ContainerError> {
        // In this order: what has been started since isn't among them.
        let started = self.shared.containerd.started().await?;
        let records = self.shared.containerd.records("").await?;
        let mapped = records.into_iter().filter(|record| started.contains(&record.id)).filter_map(|record| {
            Some((record.id.parse().ok()?, record.labels.get(MAPPING_LABEL)?.parse().ok()?))
        });
        Ok(mapped.collect())
    }

    async fn follow_resolvers(&self) -> Result<(), ContainerError> {
        let shared = Arc::clone(&self.shared);
        let follow = move || {
            let copy = &shared.resolv_conf;
            copy.follow().map_err(|source| ContainerError::State {
                path: copy.path().to_owned(),
                source: Arc::new(source),
            })
        };
        tokio::task::spawn_blocking(follow).await.unwrap_or(Ok(()))
    }

    async fn leftovers(
        &self,
        known: &BTreeSet<ContainerName>,
    ) -> Result<BTreeSet<ContainerName>, ContainerError> {
        let shared = &self.shared;
        let mut texts: BTreeSet<String> = shared.containerd.task_names().await?.into_iter().collect();
        texts.extend(shared.lost_shims.names(&texts));
        texts.extend(shared.cgroups.names()?);
        texts.extend(shared.containerd.records("").await?.into_iter().map(|record| record.id));
        texts.extend(shared.containerd.all_snapshots().await?.into_iter().map(|snapshot| snapshot.name));
        texts.extend(shared.runc_states()?);
        texts.extend(shared.memory.names().map_err(shared.in_state())?);
        texts.extend(shared.bundles.names()?);
        let leases = shared.containerd.held_leases().await?;
        texts.extend(leases.iter().filter_map(|id| id.strip_prefix(LEASE_PREFIX)).map(str::to_owned));
        let mapped = match shared.datapath.mode().is_kernel() {
            true => shared.datapath.entries().await?,
            false => BTreeMap::new(),
        };
        // What has no name of Mill's (unpacked layers, say) isn't a container.
        let names = texts.iter().filter_map(|text| text.parse().ok()).chain(mapped.into_keys());
        Ok(names.filter(|name| !known.contains(name)).collect())
    }
}

/// The entry of a process' network namespace in `/proc/PID`.
const NETWORK_NAMESPACE: &str = "ns/net";

impl RuntimeState {
    /// Opens an entry in `/proc/PID` of a running container's first process.
    async fn open_in_proc(&self, name: &ContainerName, entry: &str) -> Result<File, ContainerError> {
        let pid = || async {
            let task = self
                .task(name)
                .await?
                .filter(|task| matches!(task.status(), Status::Running | Status::Paused));
            task.map(|task| task.pid).ok_or_else(|| ContainerError::NotFound { name: name.clone() })
        };
        let path = PathBuf::from(format!("/proc/{}/{entry}", pid().await?));
        let opened = File::open(&path);
        // If it still runs, the number wasn't another process's.
        pid().await?;
        opened.map_err(|source| ContainerError::State { path, source: Arc::new(source) })
    }

    fn in_state(&self) -> impl Fn(std::io::Error) -> ContainerError {
        |source| ContainerError::State { path: self.memory.folder().to_owned(), source: Arc::new(source) }
    }

    /// A container's task; `None`: it has none.
    async fn task(&self, name: &ContainerName) -> Result<Option<Process>, RuntimeError> {
        let request = api::GetRequest { container_id: name.to_string(), exec_id: String::new() };
        let found = self.containerd.call("inspect a task", self.containerd.tasks().get(request)).await;
        Ok(RuntimeError::unless_not_found(found)?.and_then(|found| found.process))
    }

    async fn record(&self, name: &ContainerName) -> Result<api::Container, ContainerError> {
        let asked = "inspect a container";
        let request = api::GetContainerRequest { id: name.to_string() };
        let answer = self.containerd.call(asked, self.containerd.containers().get(request)).await;
        let answer = answer.map_err(|error| not_found(name, error))?;
        Ok(answer.container.ok_or(RuntimeError::Malformed { asked })?)
    }

    fn state(&self, name: &ContainerName, task: Option<&Process>, started_at: Timestamp) -> State {
        let Some(task) = task else { return State::Created };
        match task.status() {
            Status::Running | Status::Paused | Status::Pausing => {
                State::Running { pid: task.pid, started_at }
            }
            Status::Stopped => {
                State::Ended(self.exit(name, task.exit_status, timestamp(task.exited_at.as_ref())))
            }
            Status::Created | Status::Unknown => State::Created,
        }
    }

    /// An end, with what the cgroup says of it. One whose cgroup is gone wasn't for memory as far as can be told.
    fn exit(&self, name: &ContainerName, status: u32, at: Timestamp) -> Exit {
        let oom = self.cgroups.oom(&name.to_string()).unwrap_or_default();
        Exit::of_status(status, oom, at)
    }
}

/// "There is none" becomes this container's.
fn not_found(name: &ContainerName, error: RuntimeError) -> ContainerError {
    match error.is_not_found() {
        true => ContainerError::NotFound { name: name.clone() },
        false => error.into(),
    }
}

/// A path as containerd wants it; FIFOs' paths are Mill's own and always text.
fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Labels for containerd's maps.
fn string_map(labels: &BTreeMap<String, String>) -> HashMap<String, String> {
    labels.iter().map(|(name, value)| (name.clone(), value.clone())).collect()
}
