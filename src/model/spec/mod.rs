//! Defines the checked content of a project's config, with every default filled in.
//!
//! `src/config` creates these types from text, `src/fsm` stores them, and a node runs them. Lists keep the order of
//! the config.

pub mod defaults;
mod files;
mod health;
mod options;

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::files::{ConfigFile, FileContent, FileEntry};
pub use self::health::{HealthCheck, OnFailure, Probe};
pub use self::options::{ContainerOptions, DeviceRequest, HOST_GATEWAY, NodeMount, ULIMITS, Ulimit};
use crate::image::ImageRef;
use crate::isolation::Callers;
use crate::names::{NodeName, ProjectName, VolumeName, WorkloadName};
use crate::ports::Port;
use crate::resources::{Bytes, Ceilings, Resources};
use crate::route::PublishedPort;
pub use crate::route::Route;
use crate::secret::Pin;
use crate::template::{Part, ServiceRef, Template};
use crate::time::human;

/// A project: everything that one file describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectSpec {
    /// Name of the project.
    pub name: ProjectName,
    /// Its services. Names are unique among services and tasks together.
    pub services: Vec<ServiceSpec>,
    /// Tasks of the project.
    pub tasks: Vec<TaskSpec>,
}

/// A long-running, replicated program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSpec {
    /// Name within its project.
    pub name: WorkloadName,
    /// Container that each replica runs.
    pub container: ContainerSpec,
    /// Number of replicas.
    pub replicas: u32,
    /// Health check of the service. `None` if a running replica counts as healthy.
    pub health: Option<HealthCheck>,
    /// Routes by which ingress sends requests to the service.
    pub routes: Vec<Route>,
    /// Ports that every node opens for the service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listen: Vec<PublishedPort>,
    /// Services and tasks that may reach it, beside its own replicas: `shop/web`, `shop/*` or `*/*`. Empty: the cluster's setting
    /// `isolate` decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub allow: Vec<Callers>,
    /// Further names by which containers of the project find it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Settings for replacing an old version by a new one.
    pub update: Update,
    /// Workloads that must be healthy, or have succeeded, before this one is started in a deploy.
    pub depends_on: Vec<WorkloadName>,
    /// Constraints and preferences for the nodes to run on.
    pub place: Vec<Place>,
}

/// A program that runs to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskSpec {
    /// Name within its project.
    pub name: WorkloadName,
    /// Container that the task runs.
    pub container: ContainerSpec,
    /// After this it is stopped and counts as failed.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Cron expression of the times at which the task starts by itself.
    pub schedule: Option<String>,
    /// Constraints and preferences for the nodes to run on.
    pub place: Vec<Place>,
}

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

/// A directory of a container that isn't its image's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeMount {
    /// Its name in the project.
    pub name: VolumeName,
    /// Absolute path of the volume in the container.
    pub path: String,
    /// Kind of the volume.
    pub kind: VolumeKind,
    /// True if the volume is read-only.
    pub read_only: bool,
}

/// Kinds of volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum VolumeKind {
    /// Outlives its allocs.
    Persistent {
        /// At least this large.
        size: Bytes,
    },
    /// Made empty for an alloc and removed with it.
    Ephemeral {
        /// At most this large; `None`: the node's default.
        size: Option<Bytes>,
    },
    /// A directory of a file server.
    Nfs {
        /// Server and exported directory as `HOST:/EXPORT`.
        source: String,
    },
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

/// Settings for replacing an old version by a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Update {
    /// Replicas replaced at a time.
    pub parallel: u32,
    /// Order of starting the new replica and stopping the old one.
    pub order: UpdateOrder,
    /// After this without an end the deploy of the service has failed.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub deadline: Duration,
}

/// Order of starting the new replica and stopping the old one in an update.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    /// The new replica is healthy before the old one stops: no gap.
    #[default]
    StartFirst,
    /// The old replica has stopped before the new one starts: one writer.
    StopFirst,
}

/// A constraint or preference on nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Only nodes whose label has this value.
    Label {
        /// Name of the label.
        label: String,
        /// Required value of the label.
        is: String,
    },
    /// Spread over the values of a label.
    Spread {
        /// Name of the label.
        label: String,
    },
    /// Only the node of this name.
    Node {
        /// Name of the node.
        name: NodeName,
    },
}

impl ProjectSpec {
    /// The services whose addresses its containers and health checks name.
    pub fn services_named(&self) -> impl Iterator<Item = &ServiceRef> {
        let probes = self.services.iter().filter_map(|service| service.health.as_ref());
        let probes = probes.flat_map(|health| health.probe.templates());
        let templates = self.containers().flat_map(ContainerSpec::templates).chain(probes);
        templates.flat_map(|template| &template.parts).filter_map(|part| match part {
            Part::Service(service) => Some(service),
            _ => None,
        })
    }

    /// Returns the container specs of all services and tasks.
    pub fn containers(&self) -> impl Iterator<Item = &ContainerSpec> {
        let services = self.services.iter().map(|service| &service.container);
        services.chain(self.tasks.iter().map(|task| &task.container))
    }

    /// The same, to be changed.
    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut ContainerSpec> {
        let services = self.services.iter_mut().map(|service| &mut service.container);
        services.chain(self.tasks.iter_mut().map(|task| &mut task.container))
    }

    /// The secrets that its containers run with.
    pub fn pins(&self) -> impl Iterator<Item = &Pin> {
        self.containers().flat_map(|container| &container.pins)
    }
}

impl ServiceSpec {
    /// A service of one replica of `image`, everything else by default.
    pub fn new(name: WorkloadName, image: ImageRef) -> Self {
        Self {
            name,
            container: ContainerSpec::new(image),
            replicas: 1,
            health: None,
            routes: vec![],
            listen: vec![],
            allow: vec![],
            update: Update::default(),
            depends_on: vec![],
            place: vec![],
            aliases: vec![],
        }
    }
}

impl TaskSpec {
    /// A task that runs `image`, everything else by default.
    pub fn new(name: WorkloadName, image: ImageRef) -> Self {
        let container = ContainerSpec::new(image);
        Self { name, container, timeout: defaults::TASK_TIMEOUT, schedule: None, place: vec![] }
    }
}

impl ContainerSpec {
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

    /// The names and sizes of its persistent volumes.
    pub fn persistent_volumes(&self) -> impl Iterator<Item = (&VolumeName, Bytes)> {
        self.volumes.iter().filter_map(|volume| match &volume.kind {
            VolumeKind::Persistent { size } => Some((&volume.name, *size)),
            VolumeKind::Ephemeral { .. } | VolumeKind::Nfs { .. } => None,
        })
    }

    /// Returns true if it has something that no other container can have meanwhile: a persistent volume or a device.
    pub fn is_exclusive(&self) -> bool {
        self.persistent_volumes().next().is_some() || !self.options.cdi_devices.is_empty()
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

impl Default for Update {
    fn default() -> Self {
        Self {
            parallel: defaults::UPDATE_PARALLEL,
            order: UpdateOrder::default(),
            deadline: defaults::UPDATE_DEADLINE,
        }
    }
}

/// Keeps a field that has its default out of JSON, where earlier versions don't have it.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
