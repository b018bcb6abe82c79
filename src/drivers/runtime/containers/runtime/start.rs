//! Making and starting a container.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use containerd_client::services::v1 as api;
use containerd_client::services::v1::container::Runtime as ShimName;
use containerd_client::types::Mount;
use mill_drivers_network::datapath::{Datapath as _, Mapping};
use mill_drivers_system::cgroups::OomScale;
use mill_drivers_system::files;
use mill_init::START;
use mill_model::ports::Protocol;
use mill_model::{Bytes, Failure};
use prost::Message as _;

use super::binds;
use super::init_handoff::InitHandoff;
use super::{
    LEASE_PREFIX, MAPPING_LABEL, NETWORK_NAMESPACE, RuntimeState, SHIM, STOP_LABEL, file_images, host, layer,
    names, string_map, text, told,
};
use crate::cdi::{Edits, Registry};
use crate::containerd::{RuntimeError, SNAPSHOTTER};
use crate::containers::oci::{self, ResolvedLaunch, Spec};
use crate::containers::rootfs::{self, RootfsQuery, RootfsResult};
use crate::containers::{Launch, Running, StartError, keeps_from_abstract_sockets};
use crate::images::{self, ImageConfig};

/// Type of a spec as containerd's own client names it.
const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";

/// Type of the shim's options.
const OPTIONS_TYPE: &str = "containerd.runc.v1.Options";

/// Subset of `containerd.runc.v1.Options` that Mill sets. The client crate doesn't have this message (containerd's
/// `runtime/v2/runc/options/oci.proto`).
#[derive(Clone, PartialEq, prost::Message)]
struct RuncOptions {
    /// Directory of runc's state. The shim appends the namespace.
    #[prost(string, tag = "7")]
    root: String,
}

impl RuntimeState {
    pub(super) async fn start(
        &self,
        launch: &Launch,
        may: impl Future<Output = Result<(), Failure>> + Send,
    ) -> Result<Running, StartError> {
        let leftover = |error| StartError::Leftover { name: launch.name.clone(), source: Box::new(error) };
        self.remove(&launch.name).await.map_err(leftover)?;
        let result = Box::pin(self.make(launch, may)).await;
        if result.is_err()
            && let Err(error) = self.remove(&launch.name).await
        {
            // The sweep of leftovers finds it; the start's own error is what matters.
            tracing::warn!(container = %launch.name, %error, "failed start not cleaned up");
        }
        result
    }

    async fn make(
        &self,
        launch: &Launch,
        may: impl Future<Output = Result<(), Failure>> + Send,
    ) -> Result<Running, StartError> {
        let image = images::ready(&self.containerd, &launch.image).await;
        let image = image.map_err(|error| StartError::Image(Box::new(error)))?;
        let image = image.ok_or_else(|| StartError::NoImage { image: launch.image.clone() })?;
        let stop_signal = oci::stop_signal(launch, &image.config)?;
        let node_paths = binds::node_paths(launch)?;
        let question = RootfsQuery::of(launch, &image.config)?;

        let name = launch.name.to_string();
        let lease_id = format!("{LEASE_PREFIX}{name}");
        let mut expires = self.containerd.timings().slow_start_deadline;
        if !launch.seeds.is_empty() {
            expires += rootfs::SEED_DEADLINE;
        }
        let lease = self.containerd.lease(lease_id.clone(), expires).await?;
        let leased = self.containerd.leased(&lease);
        let mut large = file_images::find(&leased, launch).await?;
        let mounts = leased.prepare_snapshot(&name, &image.chain, HashMap::new()).await;
        let mounts = mounts.map_err(|error| match error.is_not_found() {
            // Collected between the two questions.
            true => StartError::NoImage { image: launch.image.clone() },
            false => error.into(),
        })?;
        let mounts = match launch.layer.clone() {
            Some(place) if launch.options.keep_writes => {
                relocated(mounts, place, layer::KEPT.to_owned()).await?
            }
            Some(place) => relocated(mounts, place, name.clone()).await?,
            None => mounts,
        };
        let command = question.program.clone();
        rootfs::seed_volumes(launch, &mounts, &self.volume_locks).await?;
        let found = rootfs::look(mounts.clone(), question, &self.volume_locks).await?;
        rootfs::etc::write(&mounts, &found.etc, &names::files(launch))?;
        large.mounts.extend(node_paths.iter().map(|path| path.mount.clone()));
        let (spec, laid) = self.describe(launch, &image.config, found, large.mounts).await?;

        let mut labels = string_map(&launch.labels);
        labels.extend(large.labels);
        labels.insert(STOP_LABEL.to_owned(), stop_signal.number().to_string());
        let exposed_udp = image.config.exposed(Protocol::Udp);
        let mapping = launch.mapping.clone().map(|mapping| Mapping { exposed_udp, ..mapping });
        labels.extend(mapping.iter().map(|mapping| (MAPPING_LABEL.to_owned(), mapping.to_string())));
        let record = api::Container {
            id: name.clone(),
            labels,
            image: launch.image.to_string(),
            runtime: Some(ShimName { name: self.shim(), options: Some(self.shim_options()) }),
            spec: Some(any(SPEC_TYPE, &spec)),
            snapshotter: SNAPSHOTTER.to_owned(),
            snapshot_key: name,
            ..Default::default()
        };
        let request = api::CreateContainerRequest { container: Some(record) };
        leased.call("create a container", leased.containers().create(request)).await?;
        // The record holds the snapshot from here on. Nothing that runs has a lease, so a daemon that dies leaves none
        // beside it: what it leaves unstarted is removed with its lease.
        self.containerd.release(&lease_id, false).await?;
        let running = self.make_task(launch, mounts).await?;
        node_paths.iter().try_for_each(|path| path.confirm(running.pid))?;
        self.connect(launch, mapping.as_ref(), running.pid).await?;
        may.await.map_err(StartError::CalledOff)?;
        self.lower_preview_priority(launch);
        self.protect_reservations();
        let start = api::StartRequest { container_id: launch.name.to_string(), exec_id: String::new() };
        let deadline = self.containerd.timings().slow_start_deadline;
        self.containerd.call_within(deadline, "start a task", self.containerd.tasks().start(start)).await?;
        self.becomes(launch, laid, &command).await.map(|()| running)
    }

    pub(super) fn protect_reservations(&self) {
        if let Err(error) = self.cgroups.protect_reservations() {
            tracing::warn!(%error, "failed to protect the reserved memory from reclaim");
        }
    }

    fn lower_preview_priority(&self, launch: &Launch) {
        // Before Linux 5.15 the file is missing, and the container has only the lowest weight.
        if launch.options.preview
            && let Err(error) = self.cgroups.set_cpu_idle(&launch.name.to_string())
            && !error.is_not_found()
        {
            tracing::warn!(container = %launch.name, %error, "failed to lower the preview's CPU priority");
        }
    }

    /// Maps the container's ports, or connects its own network namespace. Its cgroup is there, and its program doesn't run yet.
    async fn connect(&self, launch: &Launch, mapping: Option<&Mapping>, pid: u32) -> Result<(), StartError> {
        if launch.options.network.mode.has_own_namespace() {
            let attached = self.datapath.attach(&launch.name, pid, launch.attachment.as_ref()).await;
            return attached.map_err(StartError::Network);
        }
        if let Some(mapping) = mapping {
            self.datapath.put(&launch.name, mapping).await?;
        }
        Ok(())
    }

    /// Writes the files that the container starts with, and returns its spec.
    async fn describe(
        &self,
        launch: &Launch,
        image: &ImageConfig,
        found: RootfsResult,
        other_binds: Vec<crate::containers::Mount>,
    ) -> Result<(Spec, InitHandoff), StartError> {
        let RootfsResult { identity, owners, .. } = found;
        let network = self.shared_network(launch).await?;
        let edits = match launch.cdi_devices.as_slice() {
            [] => Edits::default(),
            devices => Registry::of_node().edits(devices)?,
        };
        let devices = host::devices(launch, &edits)?;
        let files =
            self.memory.write_files(&launch.name, &launch.files, &owners).map_err(self.in_memory())?;
        let run = oci::run(launch, image, &identity, &edits, &self.host)?;
        let laid = self.memory.lay(&launch.name, START, &run).map_err(self.in_memory())?;
        let (program, runs) = (self.memory.program(), self.memory.runs(&launch.name));
        if let Some(until) = launch.lease {
            super::expiry::write(&runs, until).map_err(self.in_memory())?;
        }
        let resolv_conf = match &launch.resolver {
            Some(_) => None,
            None => self.resolv_conf.current().map_err(|source| StartError::Etc {
                path: self.resolv_conf.path().to_owned(),
                source: Arc::new(source),
            })?,
        };
        let binds = binds::config_files(&self.memory.config_files(&launch.name), &launch.options.files);
        let mut binds = binds.map_err(self.in_memory())?;
        let whole_volumes = launch.mounts.iter().filter(|mount| !launch.subpaths.contains_key(&mount.path));
        let directories =
            whole_volumes.chain(&other_binds).chain(&binds).filter(|mount| mount.source.is_dir());
        let targets = directories.map(|mount| &mount.path).chain(launch.options.tmpfs.keys());
        binds::add_mount_points(&binds, targets).map_err(self.in_memory())?;
        binds.extend(other_binds);
        let oom_score = if launch.options.preview {
            OomScale::PREVIEW
        } else {
            OomScale::of(&self.cgroups).score(launch.resources.memory, Bytes(0))
        };
        let found = ResolvedLaunch {
            identity,
            devices,
            resolv_conf,
            program,
            runs,
            files,
            oom_score,
            binds,
            edits,
            network,
            apparmor: self.profiles.choose(&launch.options).await?,
        };
        Ok((oci::spec(launch, image, &found, &self.host)?, laid))
    }

    /// Returns the path of the network namespace that a sidecar joins.
    async fn shared_network(&self, launch: &Launch) -> Result<Option<PathBuf>, StartError> {
        let Some(owner) = &launch.network_of else { return Ok(None) };
        let namespace = self.open_in_proc(owner, NETWORK_NAMESPACE).await;
        let namespace = namespace
            .map_err(|error| StartError::NetworkOwner { name: owner.clone(), source: Box::new(error) })?;
        self.memory.mount_network(&launch.name, &namespace).map(Some).map_err(self.in_memory())
    }

    /// Waits until the container's first process has become its program.
    async fn becomes(&self, launch: &Launch, mut laid: InitHandoff, command: &str) -> Result<(), StartError> {
        let after = self.containerd.timings().slow_start_deadline;
        let became = tokio::select! {
            became = laid.became() => became.map_err(self.in_memory())?,
            // It may have been killed before it could say anything. How it ended is told to who asks for it.
            _ended = self.wait(&launch.name) => laid.had_become(),
            () = tokio::time::sleep(after) => {
                return Err(RuntimeError::Deadline { asked: "execute a container's program", after }.into());
            }
        };
        became.map_err(|failed| told::start_error(command, failed))
    }

    fn in_memory(&self) -> impl Fn(io::Error) -> StartError {
        |source| StartError::Memory { path: self.memory.folder().to_owned(), source: Arc::new(source) }
    }

    /// The shim's name for containerd, or the path of the program that starts it out of reach of the node's abstract
    /// sockets, where the kernel can do that. containerd takes both since 1.6.
    fn shim(&self) -> String {
        match keeps_from_abstract_sockets() {
            true => text(&self.memory.shim()),
            false => SHIM.to_owned(),
        }
    }

    fn shim_options(&self) -> prost_types::Any {
        let options = RuncOptions { root: text(&self.runc_root) };
        prost_types::Any { type_url: OPTIONS_TYPE.to_owned(), value: options.encode_to_vec() }
    }

    async fn make_task(&self, launch: &Launch, mounts: Vec<Mount>) -> Result<Running, StartError> {
        let create = api::CreateTaskRequest {
            container_id: launch.name.to_string(),
            // Those of the record are for the shim's own start only.
            options: Some(self.shim_options()),
            rootfs: mounts,
            terminal: launch.options.tty,
            stdin: self
                .create_input(launch)
                .map_err(self.in_memory())?
                .as_deref()
                .map(text)
                .unwrap_or_default(),
            stdout: text(&launch.stdout),
            stderr: text(stderr(launch)),
            ..Default::default()
        };
        let mut tasks = self.containerd.tasks();
        let deadline = self.containerd.timings().slow_start_deadline;
        let created = self.containerd.call_within(deadline, "create a task", tasks.create(create)).await?;
        Ok(Running { pid: created.pid })
    }
}

/// Moves the container's own layer to a directory of its alloc.
async fn relocated(mounts: Vec<Mount>, place: PathBuf, name: String) -> Result<Vec<Mount>, StartError> {
    let failed = {
        let path = place.clone();
        move |source| StartError::Layer { path, source: Arc::new(source) }
    };
    let moved = files::off_thread(move || layer::relocate(mounts, &place, &name)).await;
    moved.flatten().map_err(failed)
}

/// With a stdout and no stderr containerd 1.6's shim panics and takes the container along.
fn stderr(launch: &Launch) -> &std::path::Path {
    match launch.stderr.as_os_str().is_empty() {
        true => &launch.stdout,
        false => &launch.stderr,
    }
}

/// JSON under a type's name: how containerd carries what it doesn't read itself.
pub(super) fn any(type_name: &str, spec: &Spec) -> prost_types::Any {
    prost_types::Any { type_url: type_name.to_owned(), value: spec.0.to_string().into_bytes() }
}
