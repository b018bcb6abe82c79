//! Describes the config of a project that requires high availability, and that of its neighbour.

use std::time::Duration;

use mill_model::availability::Availability;
use mill_model::spec::{MountAccess, NodeMount, Place, Propagation, UpdateOrder, VolumeKind, VolumeMount};
use mill_model::{
    Bytes, ContainerSpec, Digest, ImageRef, Millicores, NodeName, ProjectSpec, Resources, ServiceSpec,
    TaskSpec,
};

use super::user::name;
use crate::rng::SeededRng;

pub(crate) const PROJECT: &str = "shop";
pub(crate) const NEIGHBOUR: &str = "blog";

/// The volume that `db` always has. Its size is automatic.
pub(crate) const DATA: &str = "shop/data";

/// A node of this size fits `db` and one replica of `web`, but not two.
pub(crate) const TIGHT_MEMORY: Bytes = Bytes(610 << 20);

/// The choices in the project's config.
#[derive(Debug, Clone)]
pub(crate) struct Shop {
    /// The version of all images.
    pub(crate) version: u64,
    /// The requirement of `db`.
    availability: Availability,
    /// The name of the stateless service. The leader replaces services in the order of their names.
    web: &'static str,
    pub(crate) web_replicas: u32,
    /// The volumes of `db` beside [`DATA`]. Each has this size.
    pub(crate) extra_volumes: u32,
    pub(crate) extra_size: Bytes,
    /// The requirement of a second service with a volume, if there is one.
    pub(crate) queue: Option<Availability>,
    /// The node of a scheduled task that mounts [`DATA`], a volume of its own and a directory.
    pub(crate) dump_node: Option<NodeName>,
}

impl Shop {
    pub(crate) fn draw(dice: &mut SeededRng, zones: u64) -> Self {
        Self {
            availability: if zones > 2 { Availability::MultiZone } else { Availability::High },
            version: 1,
            web: if dice.percent(70) { "app" } else { "web" },
            web_replicas: u32::try_from(dice.between(1, 3)).unwrap_or(1),
            extra_volumes: u32::from(dice.percent(50)),
            extra_size: Bytes(1 << 30),
            queue: dice.percent(30).then_some(Availability::High),
            dump_node: None,
        }
    }

    pub(crate) fn spec(&self) -> Option<ProjectSpec> {
        let mut db = self.stateful("db", 280, self.availability)?;
        db.container.volumes.push(data_mount()?);
        for number in 0..self.extra_volumes {
            db.container.volumes.push(mount(&format!("extra-{number}"), Some(self.extra_size))?);
        }
        let web = ServiceSpec {
            replicas: self.web_replicas,
            availability: Some(Availability::High),
            ..service(self.web, self.version, 200)?
        };
        let mut services = vec![db, web];
        if let Some(availability) = self.queue {
            let mut queue = self.stateful("queue", 60, availability)?;
            queue.container.volumes.push(mount("queue", None)?);
            services.push(queue);
        }

        let mut tasks = vec![];
        if let Some(node) = &self.dump_node {
            tasks.push(dump(node)?);
        }
        Some(ProjectSpec { name: name(PROJECT.to_owned())?, services, tasks })
    }

    fn stateful(
        &self,
        service_name: &str,
        megabytes: u64,
        availability: Availability,
    ) -> Option<ServiceSpec> {
        let mut spec = service(service_name, self.version, megabytes)?;
        spec.update.order = UpdateOrder::StopFirst;
        spec.availability = Some(availability);
        Some(spec)
    }
}

/// Returns a project without a requirement, which competes for the memory.
pub(crate) fn neighbour(replicas: u32) -> Option<ProjectSpec> {
    let services = vec![ServiceSpec { replicas, ..service("app", 1, 120)? }];
    Some(ProjectSpec { name: name(NEIGHBOUR.to_owned())?, services, tasks: vec![] })
}

/// Returns a task that mounts [`DATA`], as `mill compose run` makes one.
pub(crate) fn one_off() -> Option<TaskSpec> {
    let mut task = TaskSpec::new(name("shell".to_owned())?, task_image()?);
    task.container = container(task_image()?, 20);
    task.container.volumes.push(data_mount()?);
    Some(task)
}

/// The program in it exits after a while.
pub(crate) fn task_image() -> Option<ImageRef> {
    image(0)
}

fn dump(node: &NodeName) -> Option<TaskSpec> {
    let mut task = one_off()?;
    task.name = name("dump".to_owned())?;
    task.schedule = Some("0 0 1 6 *".to_owned());
    task.on_deploy = Some(false);
    task.container.volumes.push(mount("dumps", None)?);
    task.place.push(Place::Node { name: node.clone() });
    task.container.options.mounts.push(NodeMount {
        source: "/srv/shop/backups".to_owned(),
        path: "/backups".to_owned(),
        read_only: false,
        access: MountAccess::Allowed,
        volume: name("backups".to_owned()),
        propagation: Propagation::Private,
    });
    Some(task)
}

fn service(service_name: &str, version: u64, megabytes: u64) -> Option<ServiceSpec> {
    let mut spec = ServiceSpec::new(name(service_name.to_owned())?, image(version)?);
    spec.container = container(image(version)?, megabytes);
    Some(spec)
}

fn container(image: ImageRef, megabytes: u64) -> ContainerSpec {
    let mut container = ContainerSpec::new(image);
    container.resources = Resources { cpu: Millicores(100), memory: Bytes(megabytes << 20) };
    container.stop.drain = Duration::ZERO;
    container
}

fn data_mount() -> Option<VolumeMount> {
    Some(VolumeMount { shared: true, ..mount("data", None)? })
}

fn mount(volume: &str, size: Option<Bytes>) -> Option<VolumeMount> {
    Some(VolumeMount::new(name(volume.to_owned())?, format!("/{volume}"), VolumeKind::Persistent { size }))
}

fn image(version: u64) -> Option<ImageRef> {
    let digest: Digest = format!("sha256:{version:064x}").parse().ok()?;
    Some(format!("r.test/shop:v{version}").parse::<ImageRef>().ok()?.pinned(digest))
}
