//! Defines the checked content of a project's config, with every default filled in.
//!
//! `src/config` creates these types from text, `src/fsm` stores them, and a node runs them. Lists keep the order of
//! the config.

mod auto_update;
mod container;
pub mod defaults;
mod files;
mod health;
mod lifecycle;
mod network;
mod options;
mod place;
mod volumes;

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::auto_update::{AutoUpdate, UpdateAction};
pub use self::container::{ContainerSpec, EnvVar, SecretFile, Stop};
pub use self::files::{ConfigFile, FileContent, FileEntry, FileSummary};
pub use self::health::{HealthCheck, OnFailure, Probe};
pub use self::lifecycle::Lifecycle;
pub use self::network::{DEFAULT_NETWORK, NetworkMembership, NetworkMode, NetworkOptions, SIDECAR_PREFIX};
pub use self::options::{
    ContainerOptions, DeviceRequest, HOST_GATEWAY, Hook, MountAccess, NodeMount, PRIVATE_PATHS, Propagation,
    ULIMITS, Ulimit, paths_overlap,
};
pub use self::place::{Place, apart_from, companions, pinned_node};
pub use self::volumes::{
    AnonymousVolume, BackupPolicy, StandbyPolicy, VolumeKind, VolumeMount, VolumeUser, is_disposable,
};
use crate::availability::Availability;
use crate::image::ImageRef;
use crate::isolation::Callers;
use crate::names::{ProjectName, WorkloadName};
pub use crate::route::Route;
use crate::route::{ANY_HOST, PublishedPort};
use crate::secret::Pin;
use crate::template::{Part, ServiceRef};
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
    /// Number of replicas. Without meaning if `per_node` is set.
    pub replicas: u32,
    /// True if one replica runs on each node that may have one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_node: bool,
    /// True if a replica that exits with 0 isn't started again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_end: bool,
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
    /// Backups of its persistent volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupPolicy>,
    /// Standby copies of its persistent volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyPolicy>,
    /// Absent if the config doesn't say. That is `normal`, but can't replace `high`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub availability: Option<Availability>,
    /// Paths in the container whose volumes start empty on another node after their node has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disposable: Vec<String>,
    /// Settings for replacing an old version by a new one.
    pub update: Update,
    /// Absent if its tag is resolved only by a deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_update: Option<AutoUpdate>,
    /// Workloads that must be healthy, or have succeeded, before this one is started in a deploy.
    pub depends_on: Vec<WorkloadName>,
    /// Those of `depends_on` that only need to have started.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_start: Vec<WorkloadName>,
    /// Those of `depends_on` whose failure doesn't keep it from starting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional_dependencies: Vec<WorkloadName>,
    /// Those of `depends_on` whose replacement restarts it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restarts_with: Vec<WorkloadName>,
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
    /// IANA name of the schedule's time zone. `None`: UTC.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_zone: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    /// True if it runs at each deploy that changes it. `None`: it was deployed before tasks did.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_deploy: Option<bool>,
    /// Present for a container of `compose run`. No config sets this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub one_off: Option<OneOff>,
    /// Workloads that must be healthy, or have succeeded, before a deploy runs it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub depends_on: Vec<WorkloadName>,
    /// Those of `depends_on` that only need to have started.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_start: Vec<WorkloadName>,
    /// Those of `depends_on` whose failure doesn't keep it from starting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional_dependencies: Vec<WorkloadName>,
    /// Constraints and preferences for the nodes to run on.
    pub place: Vec<Place>,
}

/// The origin of a container that `compose run` has created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OneOff {
    /// The service whose definition it has.
    pub service: WorkloadName,
    /// True if it is still listed among the project's containers after its exit.
    pub kept: bool,
}

/// Treatment of a scheduled start while the task's last run goes on.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// It is left out.
    #[default]
    Skip,
    /// It follows when that run has ended.
    Wait,
    /// It takes place beside that run.
    Allow,
}

impl Overlap {
    /// Each with its word in a config.
    pub const WORDS: [(&str, Self); 3] = [("skip", Self::Skip), ("wait", Self::Wait), ("allow", Self::Allow)];

    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, one)| *one == self).map_or("", |(word, _)| word)
    }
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
    /// New replicas that serve beside the old ones until they are promoted. 0: none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary: u32,
    /// Time after which canaries that are no worse than the old replicas are promoted. Absent: a user promotes them.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "crate::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub promote_after: Option<Duration>,
    /// Time after the deploy's last step in which a crash of a new replica rolls the deploy back. Absent: 5 s for a service
    /// without a health check, else none.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "crate::time::optional_human")]
    #[schemars(with = "Option<String>")]
    pub monitor: Option<Duration>,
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

impl ProjectSpec {
    pub fn service(&self, name: &WorkloadName) -> Option<&ServiceSpec> {
        self.services.iter().find(|service| service.name == *name)
    }

    /// The name, container and placement of each service and task.
    pub fn workloads(&self) -> impl Iterator<Item = (&WorkloadName, &ContainerSpec, &[Place])> {
        let services = self.services.iter().map(|spec| (&spec.name, &spec.container, &*spec.place));
        services.chain(self.tasks.iter().map(|spec| (&spec.name, &spec.container, &*spec.place)))
    }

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

    /// The workloads for which a deploy waits before it begins with this one.
    pub fn depends_on(&self, name: &WorkloadName) -> &[WorkloadName] {
        let service =
            self.services.iter().find(|service| service.name == *name).map(|service| &service.depends_on);
        let task = || self.tasks.iter().find(|task| task.name == *name).map(|task| &task.depends_on);
        service.or_else(task).map_or(&[], Vec::as_slice)
    }

    /// The services that a workload runs beside.
    pub fn companions_of(&self, name: &WorkloadName) -> impl Iterator<Item = &WorkloadName> {
        let place = self.workloads().find(|(own, ..)| *own == name).map(|(.., place)| place);
        companions(place.unwrap_or_default())
    }

    /// Removes the references to workloads that it lacks, which a service keeps when another one is removed.
    #[must_use]
    pub fn without_dangling_names(&self) -> Self {
        let mut spec = self.clone();
        let exists = |name: &WorkloadName| self.workloads().any(|(own, ..)| own == name);
        let services = spec.services.iter_mut().map(|it| (&mut it.depends_on, &mut it.place));
        let tasks = spec.tasks.iter_mut().map(|it| (&mut it.depends_on, &mut it.place));
        for (depends_on, place) in services.chain(tasks) {
            depends_on.retain(exists);
            place.retain(|rule| rule.other_service().is_none_or(exists));
        }
        spec
    }

    /// Returns true if a workload waits only until this dependency has started.
    pub fn awaits_start(&self, name: &WorkloadName, dependency: &WorkloadName) -> bool {
        let task = || self.tasks.iter().find(|task| task.name == *name).map(|task| &task.awaits_start);
        let names = self.service(name).map(|service| &service.awaits_start).or_else(task);
        names.is_some_and(|names| names.contains(dependency))
    }

    /// Returns true if a workload starts even though this dependency has failed.
    pub fn is_optional(&self, name: &WorkloadName, dependency: &WorkloadName) -> bool {
        let task =
            || self.tasks.iter().find(|task| task.name == *name).map(|task| &task.optional_dependencies);
        let names = self.service(name).map(|service| &service.optional_dependencies).or_else(task);
        names.is_some_and(|names| names.contains(dependency))
    }

    /// Returns true if a workload has dependents, and all of them can do without it.
    pub fn may_fail(&self, name: &WorkloadName) -> bool {
        let mut dependents =
            self.workloads().filter(|(other, ..)| self.depends_on(other).contains(name)).peekable();
        dependents.peek().is_some() && dependents.all(|(other, ..)| self.is_optional(other, name))
    }

    /// Returns true if a workload can't start without `other`: it is that, or has it among its direct or indirect dependencies. A
    /// sidecar depends on its owner, an owner starts together with its sidecars, and a workload needs the services that it runs beside.
    pub fn needs(&self, name: &WorkloadName, other: &WorkloadName) -> bool {
        let (mut open, mut seen) = (vec![name], BTreeSet::from([name]));
        while let Some(name) = open.pop() {
            let partners =
                self.workloads().filter_map(|(own, container, _)| match container.network_owner()? {
                    owner if own == name => Some(owner),
                    owner => (owner == name).then_some(own),
                });
            let needed = self.depends_on(name).iter().chain(partners).chain(self.companions_of(name));
            open.extend(needed.filter(|next| seen.insert(next)));
        }
        seen.contains(other)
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
    /// Returns true if it has a route, or a port that other machines can reach.
    pub fn is_public(&self) -> bool {
        !self.routes.is_empty() || self.listen.iter().any(|port| !port.loopback)
    }

    pub fn requires_high_availability(&self) -> bool {
        matches!(self.availability, Some(Availability::High | Availability::MultiZone))
    }

    pub fn requires_zones(&self) -> bool {
        self.availability == Some(Availability::MultiZone)
    }

    pub fn is_disposable(&self, path: &str) -> bool {
        self.disposable.iter().any(|own| std::path::Path::new(own) == std::path::Path::new(path))
    }

    /// Returns true if an update stops a replica before it starts the successor.
    pub fn stops_first(&self) -> bool {
        self.update.order == UpdateOrder::StopFirst || self.container.has_anonymous_volumes()
    }

    /// Returns true if it gets the requests for hosts that have no route.
    pub fn takes_other_hosts(&self) -> bool {
        let mut ports = self.listen.iter().flat_map(PublishedPort::ports);
        self.routes.iter().any(|route| route.host == ANY_HOST) || ports.any(|(port, _)| port.is_web())
    }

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
            auto_update: None,
            depends_on: vec![],
            awaits_start: vec![],
            optional_dependencies: vec![],
            restarts_with: vec![],
            place: vec![],
            aliases: vec![],
            backups: vec![],
            standbys: vec![],
            availability: None,
            disposable: vec![],
            may_end: false,
            per_node: false,
        }
    }
}

impl TaskSpec {
    /// A task that runs `image`, everything else by default.
    pub fn new(name: WorkloadName, image: ImageRef) -> Self {
        let container = ContainerSpec::new(image);
        Self {
            name,
            container,
            timeout: defaults::TASK_TIMEOUT,
            schedule: None,
            place: vec![],
            depends_on: vec![],
            awaits_start: vec![],
            one_off: None,
            optional_dependencies: vec![],
            on_deploy: None,
            overlap: Overlap::default(),
            time_zone: None,
        }
    }
}

impl Default for Update {
    fn default() -> Self {
        Self {
            parallel: defaults::UPDATE_PARALLEL,
            order: UpdateOrder::default(),
            deadline: defaults::UPDATE_DEADLINE,
            canary: 0,
            promote_after: None,
            monitor: None,
        }
    }
}

/// Keeps a field that has its default out of JSON, where earlier versions don't have it.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
