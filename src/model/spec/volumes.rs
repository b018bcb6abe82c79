//! Defines the volumes of a container, and finds the workloads that shared volumes tie to one node.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ContainerSpec, Place, ProjectSpec, ServiceSpec, is_default};
use crate::names::{NodeName, VolumeName, WorkloadName};
use crate::resources::Bytes;
use crate::retention::Tiers;
use crate::time::human;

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
    /// True if other containers of the project may mount this persistent volume meanwhile.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// True if the empty volume gets the image's files at its path. `None`: only a persistent one does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copy: Option<bool>,
    /// True if this persistent volume is a block volume of the cluster's provider.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cloud: bool,
    /// True if a one-off task mounts this persistent volume beside its service. Only a request to run a task sets this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guest: bool,
    /// The file or directory within the volume that is mounted. `None`: the whole volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subpath: Option<String>,
}

/// A path at which each replica has a persistent volume of its own. A task gets a temporary directory there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnonymousVolume {
    /// Absolute path in the container.
    pub path: String,
    /// True if the empty volume gets the image's files at its path.
    pub copy: bool,
    /// The size of a new volume. Only a deploy sets this, for a token with a storage budget.
    #[serde(default, skip_serializing_if = "is_default")]
    pub size: Option<Bytes>,
}

/// Kinds of volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum VolumeKind {
    /// Outlives its allocs.
    Persistent {
        /// At least this large; 0: it has no size, and shares the node's disk.
        #[serde(serialize_with = "write_size", deserialize_with = "read_size")]
        #[schemars(with = "Bytes")]
        size: Option<Bytes>,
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

/// Says when a persistent volume is backed up, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPolicy {
    /// A persistent volume of the service, or the `volume` of one of its bind mounts.
    pub volume: VolumeName,
    /// A cron expression, or `never`.
    pub schedule: String,
    /// IANA name of the schedule's time zone. `None`: UTC.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_zone: Option<String>,
    /// Number of backups that are kept, the newest ones.
    pub keep: u32,
    /// Older scheduled backups that are kept too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tiers: Tiers,
    /// A command for `/bin/sh` that runs in the container first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub before: Option<String>,
    /// True if the volume's containers are paused for a moment, so that all files are of the same instant.
    pub pause: bool,
    /// True if the service's volumes that have no schedule are saved too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub all_volumes: bool,
}

/// Asks for a copy of a persistent volume on a second node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyPolicy {
    /// A persistent volume of the service. The volumes that need the same node are copied with it.
    pub volume: VolumeName,
    /// Interval between two syncs.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub every: Duration,
    /// The node for the copy, while the volume itself isn't there. `None`: Mill chooses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node: Option<NodeName>,
}

/// A service or task that mounts a persistent volume.
#[derive(Debug, Clone, Copy)]
pub struct VolumeUser<'a> {
    pub name: &'a WorkloadName,
    pub container: &'a ContainerSpec,
    pub place: &'a [Place],
    pub replicas: u32,
}

impl VolumeMount {
    /// A mount that can be written, with everything else by default.
    pub fn new(name: VolumeName, path: impl Into<String>, kind: VolumeKind) -> Self {
        Self {
            name,
            path: path.into(),
            kind,
            read_only: false,
            shared: false,
            copy: None,
            cloud: false,
            guest: false,
            subpath: None,
        }
    }

    pub const fn is_persistent(&self) -> bool {
        matches!(self.kind, VolumeKind::Persistent { .. })
    }

    /// The size that the config gives the volume.
    pub const fn size(&self) -> Option<Bytes> {
        match self.kind {
            VolumeKind::Persistent { size } | VolumeKind::Ephemeral { size } => size,
            VolumeKind::Nfs { .. } => None,
        }
    }

    /// The `HOST:/EXPORT` of a file server's volume.
    pub fn export(&self) -> Option<&str> {
        if let VolumeKind::Nfs { source } = &self.kind { Some(source) } else { None }
    }

    /// Returns true if the volume gets the image's files while it is empty.
    pub fn copies_image(&self) -> bool {
        self.subpath.is_none() && self.copy.unwrap_or(self.is_persistent())
    }
}

impl ProjectSpec {
    /// Its services and tasks with persistent volumes.
    pub fn volume_users(&self) -> impl Iterator<Item = VolumeUser<'_>> {
        let services =
            self.services.iter().map(|spec| (&spec.name, &spec.container, &spec.place, spec.replicas));
        let tasks = self.tasks.iter().map(|spec| (&spec.name, &spec.container, &spec.place, 1));
        let all = services.chain(tasks);
        all.map(|(name, container, place, replicas)| VolumeUser { name, container, place, replicas })
            .filter(|user| user.container.persistent_volumes().next().is_some())
    }

    /// The same in groups that each need one node, because a chain of shared volumes connects them.
    pub fn volume_groups(&self) -> Vec<Vec<VolumeUser<'_>>> {
        let mut left: Vec<Option<VolumeUser<'_>>> = self.volume_users().map(Some).collect();
        let mut sharers: BTreeMap<&VolumeName, Vec<usize>> = BTreeMap::new();
        for (at, user) in left.iter().flatten().enumerate() {
            user.shared_volumes().for_each(|name| sharers.entry(name).or_default().push(at));
        }
        let group = |first: usize| {
            let (mut group, mut open) = (vec![], vec![first]);
            while let Some(at) = open.pop() {
                let Some(user) = left.get_mut(at).and_then(Option::take) else { continue };
                open.extend(user.shared_volumes().filter_map(|name| sharers.remove(name)).flatten());
                group.push(user);
            }
            group
        };
        (0..self.volume_users().count()).map(group).filter(|group: &Vec<_>| !group.is_empty()).collect()
    }
}

/// Returns true if a named volume is mounted, and each of these services that mounts it declares it disposable.
pub fn is_disposable<'a>(services: impl Iterator<Item = &'a ServiceSpec>, volume: &VolumeName) -> bool {
    let mounts =
        services.flat_map(|service| service.container.persistent_volumes().map(move |it| (service, it)));
    let mut mounts = mounts.filter(|(_, mount)| mount.name == *volume).peekable();
    mounts.peek().is_some()
        && mounts.all(|(service, mount)| !mount.cloud && service.is_disposable(&mount.path))
}

impl<'a> VolumeUser<'a> {
    pub fn shared_volumes(self) -> impl Iterator<Item = &'a VolumeName> {
        self.container.persistent_volumes().filter(|volume| volume.shared).map(|volume| &volume.name)
    }
}

/// Clients of earlier versions require a number.
#[expect(clippy::ref_option, reason = "serde decides the signature")]
fn write_size<S: Serializer>(size: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
    size.unwrap_or_default().serialize(to)
}

fn read_size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
    Bytes::deserialize(from).map(Bytes::nonzero)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_of_shared_volumes_makes_one_group() {
        let service = |(name, volumes): (&str, &str)| {
            let mut spec = ServiceSpec::new(name.parse().unwrap(), "app:1".parse().unwrap());
            let mount = |name: &str| VolumeMount {
                shared: true,
                ..VolumeMount::new(name.parse().unwrap(), "/x", VolumeKind::Persistent { size: None })
            };
            spec.container.volumes = volumes.split_whitespace().map(mount).collect();
            spec
        };
        let services =
            [("a", "x"), ("alone", "z"), ("b", "y"), ("none", ""), ("c", "x y")].map(service).into();
        let project = ProjectSpec { name: "shop".parse().unwrap(), services, tasks: vec![] };
        let names =
            |group: Vec<VolumeUser<'_>>| group.iter().map(|user| user.name.as_str()).collect::<String>();
        assert_eq!(project.volume_groups().into_iter().map(names).collect::<Vec<_>>(), ["acb", "alone"]);
    }
}
