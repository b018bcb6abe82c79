//! Finds the sidecars of a service, and what they mean for its replicas.
//!
//! # Why
//! - **A replica is replaced together with its sidecars.** Two versions of a sidecar can't bind one port, so the new version starts
//!   beside a new replica, and the old pair serves until then.
//! - **A replica is placed for all of them.** It goes where their volumes are, and stops first if one of them must.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_fsm::volume::Volume;
use mill_fsm::{Alloc, Cluster, Runnable, StepReason, Version};
use mill_model::{ContainerSpec, NodeId, Phase, ServiceSpec, VolumeId, Workload, WorkloadName};
use mill_scheduler::{Health, Replica, Request, VolumeSite};

use super::handover::{self, must_stop_first};
use super::placement::PlacementRequest;
use super::readiness::replica;
use super::stored_target;
use super::volume_sites::{VolumeSites, exempt_node};

/// The services that should now run in the network of a service's replicas.
pub(super) struct Sidecars<'a> {
    cluster: &'a Cluster,
    all: Vec<Sidecar<'a>>,
}

struct Sidecar<'a> {
    workload: Workload,
    version: Version,
    runnable: &'a Runnable,
    spec: &'a ServiceSpec,
}

impl<'a> Sidecars<'a> {
    pub(super) fn of(cluster: &'a Cluster, owner: &Workload) -> Self {
        if cluster.settings.container_network.is_none() {
            return Self { cluster, all: vec![] };
        }
        let present = cluster.projects.get(&owner.project).into_iter().flat_map(|it| it.services.values());
        let deploy = cluster.active_deploy(&owner.project).into_iter();
        let of_deploy =
            deploy.flat_map(|it| it.target.services.iter().chain(it.before.values().map(|it| &*it.spec)));
        let is_own = |spec: &ServiceSpec| spec.container.network_owner() == Some(&owner.name);
        let specs = present.map(|service| &*service.spec).chain(of_deploy).filter(|spec| is_own(spec));
        let names: BTreeSet<&WorkloadName> = specs.map(|spec| &spec.name).collect();
        let sidecar = |name: &WorkloadName| {
            let workload = Workload { project: owner.project.clone(), name: name.clone() };
            let version = stored_target(cluster, &workload).filter(|target| target.replicas > 0)?.version;
            let runnable = cluster.runnables.get(&version.hash)?;
            match runnable {
                Runnable::Service(spec) if is_own(spec) => {
                    Some(Sidecar { workload, version, runnable, spec })
                }
                _ => None,
            }
        };
        Self { cluster, all: names.into_iter().filter_map(sidecar).collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = PlacementRequest<'_>> {
        self.all.iter().map(Sidecar::request)
    }

    /// Returns what each sidecar needs of a node.
    pub(super) fn needs(&self, volumes: &VolumeSites<'a>) -> Vec<(&'a WorkloadName, Request<'a>)> {
        let needs = |it: &Sidecar<'a>| {
            let request = Request::new(&it.spec.container, &it.spec.place, it.site(volumes));
            (
                &it.spec.name,
                Request {
                    exempt_on: exempt_node(self.cluster, &it.workload.project, it.spec, None),
                    ..request
                },
            )
        };
        self.all.iter().map(needs).collect()
    }

    /// Returns a volume that ties one of them to a node.
    pub(super) fn site(&self, volumes: &VolumeSites<'a>) -> Option<VolumeSite<'a>> {
        self.all.iter().find_map(|sidecar| sidecar.site(volumes))
    }

    /// Returns true if one of those beside a replica has an anonymous volume on its node.
    pub(super) fn have_data_beside(&self, owner: &Alloc) -> bool {
        let mut volumes = self.all.iter().flat_map(|it| last_volumes(self.cluster, &it.workload, owner));
        volumes.any(|(_, volume)| volume.node == owner.node)
    }

    /// Returns true if the old replicas must end before new ones start.
    pub(super) fn must_stop_first(&self) -> bool {
        self.all.iter().any(|sidecar| {
            let mut live = self.cluster.allocs_of(&sidecar.workload).filter(|old| old.is_live());
            stops_first(self.cluster, &sidecar.workload)
                || live.any(|old| must_stop_first(self.cluster, old, sidecar.version))
        })
    }

    /// Returns true if some of them must never run twice, and all of those have ended beside this replica, as after a failover of
    /// their volumes.
    pub(super) fn have_released(&self, owner: &Alloc) -> bool {
        let mut once = self.all.iter().filter(|it| stops_first(self.cluster, &it.workload)).peekable();
        let is_beside = |alloc: &Arc<Alloc>| alloc.is_live() && alloc.network_of.as_ref() == Some(&owner.id);
        once.peek().is_some() && once.all(|it| !self.cluster.allocs_of(&it.workload).any(is_beside))
    }

    /// Returns true if a replica must be replaced: it has another version of a sidecar, or one can't run on its node.
    pub(super) fn displace(&self, owner: &Alloc) -> bool {
        self.all.iter().any(|sidecar| match sidecar.beside(self.cluster, owner) {
            Some(alloc) => alloc.version != sidecar.version,
            None => {
                !sidecar.may_run_on(self.cluster, owner.node)
                    || last_volumes(self.cluster, &sidecar.workload, owner)
                        .any(|(_, volume)| volume.node != owner.node)
            }
        })
    }

    /// Returns a new replica as its rollout sees it. It isn't healthy before its sidecars are.
    pub(super) fn replica(&self, owner: &Arc<Alloc>) -> Replica {
        let own = replica(self.cluster, owner);
        let is_healthy = |sidecar: &Sidecar<'_>| {
            sidecar
                .beside(self.cluster, owner)
                .is_some_and(|alloc| replica(self.cluster, alloc).health == Health::Healthy)
        };
        let waits = own.health == Health::Healthy
            && owner.status.phase != Phase::Completed
            && !self.all.iter().all(is_healthy);
        if waits { Replica { health: Health::Starting, ..own } } else { own }
    }

    /// Returns the failure of a deployed sidecar beside a replica of this version.
    pub(super) fn failure(&self, version: Version) -> Option<StepReason> {
        let is_deployed = |sidecar: &&Sidecar<'_>| {
            let service = self
                .cluster
                .projects
                .get(&sidecar.workload.project)
                .and_then(|it| it.services.get(&sidecar.spec.name));
            service.is_some_and(|service| service.version == sidecar.version)
        };
        let is_beside =
            |alloc: &&Arc<Alloc>| owner_of(self.cluster, alloc).is_some_and(|owner| owner.version == version);
        let allocs = self.all.iter().filter(is_deployed).flat_map(|sidecar| {
            self.cluster.allocs_of(&sidecar.workload).filter(|alloc| alloc.version == sidecar.version)
        });
        allocs.filter(is_beside).find_map(|alloc| final_failure(self.cluster, alloc))
    }
}

impl<'a> Sidecar<'a> {
    fn request(&self) -> PlacementRequest<'_> {
        PlacementRequest { workload: &self.workload, version: self.version, runnable: self.runnable }
    }

    fn beside(&self, cluster: &'a Cluster, owner: &Alloc) -> Option<&'a Arc<Alloc>> {
        let mut allocs = cluster.allocs_on(owner.node).filter(|it| it.network_of.as_ref() == Some(&owner.id));
        allocs.find(|alloc| alloc.is_wanted() && alloc.workload == self.workload)
    }

    fn site(&self, volumes: &VolumeSites<'a>) -> Option<VolumeSite<'a>> {
        let anonymous = || handover::only_site(volumes.cluster(), self.request());
        let site = volumes.later_site(&self.workload.project, &self.spec.container).or_else(anonymous)?;
        Some(VolumeSite { user: None, ..site })
    }

    fn may_run_on(&self, cluster: &'a Cluster, node: NodeId) -> bool {
        let is_allowed =
            cluster.nodes.get(&node).is_none_or(|it| super::meets_constraints(it, &self.spec.place))
                || exempt_node(cluster, &self.workload.project, self.spec, None) == Some(node);
        is_allowed
            && self
                .site(&VolumeSites::new(cluster))
                .is_none_or(|site| site.node == node || site.is_removed || site.is_in_transfer)
    }
}

/// Returns true if two replicas of a service must not run at once. The order of its updates is no part of a version.
pub(super) fn stops_first(cluster: &Cluster, service: &Workload) -> bool {
    let coming =
        cluster.active_deploy(&service.project).and_then(|deploy| deploy.target.service(&service.name));
    let present = cluster.projects.get(&service.project).and_then(|it| it.services.get(&service.name));
    coming.into_iter().chain(present.map(|it| &*it.spec)).any(ServiceSpec::stops_first)
}

/// Returns true for a sidecar whose owner has no running replica that lacks it. The owner's state then tells why.
pub(super) fn waits_for_owner(cluster: &Cluster, sidecar: &Workload, container: &ContainerSpec) -> bool {
    let Some(name) = container.network_owner() else { return false };
    let owner = Workload { project: sidecar.project.clone(), name: name.clone() };
    let is_served = |owner: &Alloc| {
        cluster.allocs_of(sidecar).any(|it| it.is_live() && it.network_of.as_ref() == Some(&owner.id))
    };
    cluster.allocs_of(&owner).all(|owner| !owner.offers_network() || is_served(owner))
}

/// Lists the anonymous volumes that a sidecar has beside a replica, or had when it last ran there.
pub(super) fn last_volumes<'a>(
    cluster: &'a Cluster,
    sidecar: &Workload,
    owner: &Alloc,
) -> impl Iterator<Item = (VolumeId, &'a Volume)> + use<'a> {
    let beside = cluster.allocs_of(sidecar).filter(|it| it.network_of.as_ref() == Some(&owner.id));
    let last = beside.max_by_key(|it| (it.is_live(), it.placed_at));
    let ids = last.into_iter().flat_map(|alloc| {
        alloc.anonymous_volumes.iter().map(|mount| VolumeId::new(&alloc.workload.project, &mount.name))
    });
    ids.filter_map(|id| cluster.volumes.get(&id).filter(|it| !it.is_deleted).map(|volume| (id, volume)))
}

pub(super) fn owner_of<'a>(cluster: &'a Cluster, sidecar: &Alloc) -> Option<&'a Arc<Alloc>> {
    cluster.allocs.get(sidecar.network_of.as_ref()?)
}

pub(super) fn final_failure(cluster: &Cluster, alloc: &Alloc) -> Option<StepReason> {
    match replica(cluster, alloc).health {
        Health::Failing(failing) if alloc.is_wanted() && failing.is_final() => {
            Some(StepReason::AllocFailed { alloc: alloc.id.clone(), failure: failing.last })
        }
        _ => None,
    }
}
