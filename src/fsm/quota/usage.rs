//! Adds up the limits and sizes that projects have, or will have after their open deploys.
//!
//! A container or volume without a limit counts with the one that a budget would give it.

use std::collections::BTreeMap;

use mill_model::limits::{
    BUDGETED_CPU, BUDGETED_DISK, BUDGETED_MEMORY, BUDGETED_PIDS, BUDGETED_VOLUME, SCRATCH_BYTES_DEFAULT,
};
use mill_model::spec::VolumeKind;
use mill_model::{Bytes, ContainerSpec, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload};

use crate::Cluster;
use crate::level::MIRROR_CHANGES;
use crate::mirror::{keeps_anonymous_volume, mirrored_by, required_users};

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    pub(super) cpu: u64,
    pub(super) memory: u64,
    pub(super) pids: u64,
    pub(super) volumes: u64,
    volume_bytes: u64,
    /// Writable layers, ephemeral volumes and images.
    other_bytes: u64,
}

/// Counts each thing once, with the largest size that it has or will have.
#[derive(Default)]
struct Ledger {
    workloads: BTreeMap<Workload, Usage>,
    named_volumes: BTreeMap<VolumeId, Usage>,
    /// The versions of an image share most of their layers.
    images: BTreeMap<Workload, Usage>,
    tasks: Usage,
}

impl Usage {
    pub(super) fn of(cluster: &Cluster, counts: impl Fn(&ProjectName) -> bool) -> Self {
        let mut ledger = Ledger::default();
        for (id, volume) in
            cluster.volumes.iter().filter(|(id, volume)| counts(&id.project) && !volume.is_deleted)
        {
            match &volume.owner {
                Some(owner) => {
                    let service = Workload { project: id.project.clone(), name: owner.service.clone() };
                    ledger.workloads.entry(service).or_default().add(Self::of_volume(volume.size));
                }
                None => ledger.note_volume(id.clone(), volume.size),
            }
        }
        for transfer in cluster.active_transfers().filter(|it| counts(&it.project) && it.makes_copies()) {
            for (id, size) in transfer.volume_ids().zip(transfer.volumes.values()) {
                ledger.note_volume(id, *size);
            }
        }

        for project in cluster.projects.values().filter(|project| counts(&project.name)) {
            ledger.note_spec(cluster, &project.spec());
        }
        for deploy in cluster.deploys.values().filter(|it| it.outcome.is_none() && counts(&it.project)) {
            ledger.note_spec(cluster, &deploy.target);
        }
        for spawn in cluster.spawns.values().filter(|it| counts(&it.workload.project) && cluster.is_open(it))
        {
            if let Some(task) = cluster.runnables.get(&spawn.hash) {
                ledger.tasks.add(Self::of_container(task.container()));
                ledger.note_mounts(&spawn.workload.project, task.container());
            }
        }
        for (id, image) in cluster.images.iter().filter(|(id, _)| counts(&id.repository.project)) {
            ledger.images.entry(id.repository.clone()).or_default().raise(Self::of_bytes(image.bytes.0));
        }
        ledger.total()
    }

    pub(super) const fn storage(&self) -> u64 {
        self.volume_bytes.saturating_add(self.other_bytes)
    }

    /// Leaves out the named volumes, which containers share.
    fn of_container(container: &ContainerSpec) -> Self {
        let limits = container.ceilings();
        let mut usage = Self {
            cpu: limits.cpu.unwrap_or(BUDGETED_CPU).0.into(),
            memory: limits.memory.unwrap_or(BUDGETED_MEMORY).0,
            pids: container.options.pids.unwrap_or(BUDGETED_PIDS).into(),
            ..Self::of_bytes(container.disk.unwrap_or(BUDGETED_DISK).0)
        };
        for volume in &container.volumes {
            if let VolumeKind::Ephemeral { size } = volume.kind {
                usage.add(Self::of_bytes(size.map_or(SCRATCH_BYTES_DEFAULT, |size| size.0)));
            }
        }
        for volume in &container.options.anonymous_volumes {
            usage.add(Self::of_volume(volume.size));
        }
        usage
    }

    /// The resources that a mirror's secondary reserves for one replica.
    fn on_secondary(container: &ContainerSpec) -> Self {
        let reserved = container.reservation();
        Self { cpu: reserved.cpu.0.into(), memory: reserved.memory.0, ..Self::default() }
    }

    fn of_volume(size: Option<Bytes>) -> Self {
        Self { volumes: 1, volume_bytes: size.unwrap_or(BUDGETED_VOLUME).0, ..Self::default() }
    }

    fn of_bytes(other_bytes: u64) -> Self {
        Self { other_bytes, ..Self::default() }
    }

    fn add(&mut self, other: Self) {
        self.merge(other, u64::saturating_add);
    }

    fn raise(&mut self, other: Self) {
        self.merge(other, u64::max);
    }

    fn merge(&mut self, other: Self, merge: impl Fn(u64, u64) -> u64) {
        *self = Self {
            cpu: merge(self.cpu, other.cpu),
            memory: merge(self.memory, other.memory),
            pids: merge(self.pids, other.pids),
            volumes: merge(self.volumes, other.volumes),
            volume_bytes: merge(self.volume_bytes, other.volume_bytes),
            other_bytes: merge(self.other_bytes, other.other_bytes),
        };
    }
}

impl Ledger {
    fn note_spec(&mut self, cluster: &Cluster, spec: &ProjectSpec) {
        let replicas_of = |service: &ServiceSpec| {
            if service.per_node { cluster.nodes.len() as u64 } else { service.replicas.into() }
        };
        let mirrored = if cluster.level >= MIRROR_CHANGES { users_of_mirrors(spec) } else { vec![] };
        for (name, container, _) in spec.workloads() {
            // A service without replicas counts too. Otherwise a budget wouldn't limit the number of projects.
            let replicas =
                spec.service(container.network_owner().unwrap_or(name)).map_or(1, replicas_of).max(1);
            let workload = Workload { project: spec.name.clone(), name: name.clone() };
            let mut each = Usage::of_container(container);
            if mirrored.iter().any(|service| service.name == *name) {
                each.add(Usage::on_secondary(container));
            }
            let known = self.workloads.entry(workload).or_default();
            known.merge(each, |known, each| known.max(each.saturating_mul(replicas)));
            self.note_mounts(&spec.name, container);
        }
    }

    fn note_mounts(&mut self, project: &ProjectName, container: &ContainerSpec) {
        for mount in container.persistent_volumes() {
            self.note_volume(VolumeId::new(project, &mount.name), mount.size());
        }
    }

    fn note_volume(&mut self, id: VolumeId, size: Option<Bytes>) {
        self.named_volumes.entry(id).or_default().raise(Usage::of_volume(size));
    }

    fn total(&self) -> Usage {
        let mut total = self.tasks;
        for usage in self.workloads.values().chain(self.named_volumes.values()).chain(self.images.values()) {
            total.add(*usage);
        }
        total
    }
}

fn users_of_mirrors(spec: &ProjectSpec) -> Vec<&ServiceSpec> {
    let mirrored = mirrored_by(spec);
    required_users(spec, |service| {
        let mut mounts = service.container.persistent_volumes();
        mounts.any(|mount| mirrored.iter().any(|id| id.name == mount.name)) || keeps_anonymous_volume(service)
    })
}
