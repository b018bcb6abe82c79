//! Defines the container of a service or task.

use std::num::NonZeroU16;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ContainerOptions, Lifecycle, NodeMount, VolumeMount, defaults, paths_overlap};
use crate::image::ImageRef;
use crate::names::WorkloadName;
use crate::ports::Port;
use crate::resources::{Bytes, Ceilings, Resources};
use crate::secret::Pin;
use crate::template::Template;
use crate::time::human;

/// Image and settings from which a container is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContainerSpec {
    /// Its image; pinned to a digest by the deploy.
    pub image: ImageRef,
    /// Replaces the image's entrypoint.
    pub entrypoint: Option<Vec<Template>>,
    /// Replaces the image's command.
    pub command: Option<Vec<Template>>,
    /// Environment variables, over the image's.
    pub env: Vec<EnvVar>,
    /// Resources that the container reserves.
    pub resources: Resources,
    /// Resources that the container can't exceed. `None`: those that it reserves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceilings: Option<Ceilings>,
    /// Size limit of what the container writes outside of its volumes. `None`: the node's disk is the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Bytes>,
    /// Ports that the container listens on. The first is the main port.
    pub ports: Vec<Port>,
    /// Its directories that aren't the image's.
    pub volumes: Vec<VolumeMount>,
    /// Secrets that it reads as files.
    pub secrets: Vec<SecretFile>,
    /// Settings for stopping the container.
    pub stop: Stop,
    #[serde(flatten)]
    pub options: ContainerOptions,
    /// The versions of the secrets that it names, in the secrets' order; none until a deploy pins them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<Pin>,
}

/// An environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvVar {
    /// Its name: no `=`, no NUL, not empty.
    pub name: String,
    /// Value of the variable.
    pub value: Template,
}

/// A secret as a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretFile {
    /// The secret's name.
    pub name: String,
    /// Absolute path of the file in the container.
    pub path: String,
    /// Owner of the file: `user` or `user:group`, by name or number. `None` for the user that the program runs as.
    pub owner: Option<String>,
    /// Permission bits of the file.
    pub mode: u32,
}

/// Settings for stopping a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stop {
    /// A signal's name, `SIGQUIT`; `None`: the image's, else SIGTERM.
    pub signal: Option<String>,
    /// Time from the signal to SIGKILL.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub grace: Duration,
    /// Longest wait for open requests before the signal.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub drain: Duration,
}

impl ContainerSpec {
    /// Returns the service whose network it uses, if it is a sidecar.
    pub const fn network_owner(&self) -> Option<&WorkloadName> {
        self.options.network.owner.as_ref()
    }

    pub fn follows_docker(&self) -> bool {
        self.options.lifecycle == Lifecycle::Docker
    }

    /// Returns the number of its declared ports if all have the same.
    pub fn only_port(&self) -> Option<NonZeroU16> {
        let first = self.ports.first()?.number;
        self.ports.iter().all(|port| port.number == first).then_some(first)
    }

    /// Lists the declared ports that it binds on the node itself.
    pub fn host_ports(&self) -> &[Port] {
        if self.options.network.is_host() { &self.ports } else { &[] }
    }

    /// All texts with references in them, but for those of its health check.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        let argv = self.entrypoint.iter().chain(&self.command).flatten();
        argv.chain(self.env.iter().map(|var| &var.value))
    }

    /// The same, to be changed.
    pub fn templates_mut(&mut self) -> impl Iterator<Item = &mut Template> {
        let argv = self.entrypoint.iter_mut().chain(&mut self.command).flatten();
        argv.chain(self.env.iter_mut().map(|var| &mut var.value))
    }

    pub fn cloud_volumes(&self) -> impl Iterator<Item = &VolumeMount> {
        self.volumes.iter().filter(|volume| volume.cloud)
    }

    /// The directories of file servers that it mounts, as `HOST:/EXPORT`.
    pub fn exports(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().filter_map(VolumeMount::export)
    }

    pub fn persistent_volumes(&self) -> impl Iterator<Item = &VolumeMount> {
        self.volumes.iter().filter(|volume| volume.is_persistent())
    }

    /// Returns true if it has something that a successor shouldn't have meanwhile: a persistent volume or a device.
    pub fn is_exclusive(&self) -> bool {
        self.persistent_volumes().next().is_some() || !self.options.cdi_devices.is_empty()
    }

    /// Returns true if the container writes data that outlives it. An earlier version may be unable to read that data.
    pub fn is_stateful(&self) -> bool {
        self.writes_named_storage() || self.has_anonymous_volumes()
    }

    /// Returns true if it writes to a named volume, an NFS export or a bind mount.
    pub fn writes_named_storage(&self) -> bool {
        let outlives = |volume: &&VolumeMount| volume.is_persistent() || volume.export().is_some();
        self.volumes.iter().filter(outlives).any(|volume| !volume.read_only)
            || self.writable_mounts().next().is_some()
    }

    pub const fn has_anonymous_volumes(&self) -> bool {
        !self.options.anonymous_volumes.is_empty()
    }

    /// The images that a node needs to start it: its own, then those that hold its large files.
    pub fn images(&self) -> impl Iterator<Item = &ImageRef> {
        std::iter::once(&self.image).chain(self.options.files.iter().filter_map(|file| file.image.as_ref()))
    }

    /// The paths in the container at which it has a volume, a bind mount or a file of its deploy.
    pub fn mount_paths(&self) -> impl Iterator<Item = &str> {
        let options = &self.options;
        self.volumes
            .iter()
            .map(|volume| volume.path.as_str())
            .chain(options.anonymous_volumes.iter().map(|volume| volume.path.as_str()))
            .chain(options.mounts.iter().map(|mount| mount.path.as_str()))
            .chain(options.files.iter().map(|file| file.path.as_str()))
            .chain(options.tmpfs.keys().map(String::as_str))
    }

    /// Returns true if both containers write to the same directory of their node.
    pub fn writes_mount_of(&self, other: &Self) -> bool {
        self.writable_mounts()
            .any(|own| other.writable_mounts().any(|its| paths_overlap(&own.source, &its.source)))
    }

    /// The bind mounts that aren't read-only.
    pub fn writable_mounts(&self) -> impl Iterator<Item = &NodeMount> {
        self.options.mounts.iter().filter(|mount| !mount.read_only)
    }

    /// Returns the resources that it takes from its node's capacity. A preview takes none, so it never blocks a placement.
    pub fn reservation(&self) -> Resources {
        if self.options.preview { Resources::default() } else { self.resources }
    }

    /// The resources that it can't exceed.
    pub fn ceilings(&self) -> Ceilings {
        self.ceilings.unwrap_or(self.resources.into())
    }

    /// Sets both. Ceilings that equal the reservation aren't stored, so that such a spec keeps the hash that it always had.
    pub fn set_resources(&mut self, reserved: Resources, ceilings: Ceilings) {
        self.resources = reserved;
        self.ceilings = Some(ceilings).filter(|ceilings| *ceilings != reserved.into());
    }

    /// A container of `image` with [`defaults::FIXED_RESOURCES`], everything else by default.
    pub fn new(image: ImageRef) -> Self {
        Self {
            image,
            entrypoint: None,
            command: None,
            env: vec![],
            resources: defaults::FIXED_RESOURCES,
            disk: None,
            ports: vec![],
            volumes: vec![],
            secrets: vec![],
            stop: Stop::default(),
            options: ContainerOptions::default(),
            pins: vec![],
            ceilings: None,
        }
    }
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: None, grace: defaults::STOP_GRACE, drain: defaults::STOP_DRAIN }
    }
}
