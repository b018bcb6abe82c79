//! Keeps one alloc of a sidecar beside each replica of its owner.
//!
//! It replaces none: the owner's rollout does, as [`super::sidecars`] describes.

use std::sync::Arc;

use mill_fsm::{Alloc, Cluster, Command, Runnable, StepReason, StopReason, Target};
use mill_model::{AllocId, Phase, ProjectSpec, Workload, WorkloadName};
use mill_scheduler::Health;

use super::placement::{PlacementRequest, Placer};
use super::readiness::replica;
use super::rollouts::RolloutCause;
use super::shutdowns::is_left_to_finish;
use super::sidecars::{final_failure, last_volumes, owner_of, stops_first};
use super::{Decision, LeaderInput, coming_spec, desired_target, handover, stored_target};

/// The next steps towards one version of a sidecar.
pub(super) struct SidecarRollout<'a> {
    cluster: &'a Cluster,
    wanted: PlacementRequest<'a>,
    owner: Workload,
    /// The number of replicas that the owner should have. 0 if the sidecar is stopped.
    count: usize,
    /// The owner's replicas that haven't been told to stop.
    owners: Vec<&'a Arc<Alloc>>,
    /// The sidecar's allocs of all versions.
    allocs: Vec<&'a Arc<Alloc>>,
}

impl<'a> SidecarRollout<'a> {
    /// `None` if the target isn't a sidecar.
    pub(super) fn of(facts: &LeaderInput<'a>, workload: &'a Workload, to: Option<Target>) -> Option<Self> {
        let (cluster, to) = (facts.cluster, to?);
        let runnable = cluster.runnables.get(&to.version.hash)?;
        let owner = Workload {
            project: workload.project.clone(),
            name: runnable.container().network_owner()?.clone(),
        };
        let is_running = to.replicas > 0;
        let count =
            desired_target(cluster, facts.down, &owner).filter(|_| is_running).map_or(0, |it| it.replicas);
        let owners = cluster
            .allocs_of(&owner)
            .filter(|it| is_running && it.is_wanted() && it.address.is_some() && !it.is_task);
        // Its node receives the stop order when it is back. Nothing waits for that.
        let is_there = |it: &&Arc<Alloc>| {
            it.is_live() && !it.is_task && (it.stop.is_none() || it.status.phase != Phase::Lost)
        };
        let is_awaited = |it: &&Arc<Alloc>| {
            !is_running
                || !is_left_to_finish(it, facts.now)
                || stops_first(cluster, workload)
                || handover::must_stop_first(cluster, it, to.version)
        };
        Some(Self {
            cluster,
            wanted: PlacementRequest { workload, version: to.version, runnable },
            count: usize::try_from(count).unwrap_or(usize::MAX),
            owners: owners.collect(),
            allocs: cluster.allocs_of(workload).filter(is_there).filter(is_awaited).collect(),
            owner,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_complete() && self.allocs.iter().all(|alloc| self.is_current(alloc))
    }

    /// Returns the reason for which the version has failed, or can't start.
    pub(super) fn failure(&self) -> Option<StepReason> {
        let is_alone = stored_target(self.cluster, &self.owner).is_none();
        let failed = self
            .allocs
            .iter()
            .filter(|alloc| self.is_current(alloc))
            .find_map(|alloc| final_failure(self.cluster, alloc));
        failed.or_else(|| is_alone.then(|| StepReason::Dependency { name: self.owner.name.clone() }))
    }

    pub(super) fn carry_out(&self, cause: RolloutCause, placing: &mut Placer<'_>, decision: &mut Decision) {
        // An earlier version may have had its own network, or that of another service.
        let is_stray = |alloc: &&&Arc<Alloc>| {
            alloc.is_wanted() && owner_of(self.cluster, alloc).is_none_or(|it| it.workload != self.owner)
        };
        let (stopped, reason): (Vec<AllocId>, _) = if self.count == 0 && self.owners.is_empty() {
            let has_owner =
                |it: &&&Arc<Alloc>| owner_of(self.cluster, it).is_some_and(|owner| owner.stop.is_some());
            (
                self.allocs
                    .iter()
                    .filter(|it| it.is_wanted() && !has_owner(it))
                    .map(|it| it.id.clone())
                    .collect(),
                StopReason::Surplus,
            )
        } else if self.is_complete() || stops_first(self.cluster, self.wanted.workload) {
            (self.allocs.iter().filter(is_stray).map(|it| it.id.clone()).collect(), cause.old)
        } else {
            (vec![], cause.old)
        };
        decision
            .commands
            .extend((!stopped.is_empty()).then_some(Command::StopAllocs { allocs: stopped, reason }));
        if self.waits_for_predecessor() {
            return;
        }
        let lacking = self.owners.iter().filter(|owner| {
            self.beside(owner).is_none() && self.is_ready(owner) && !self.is_parted_from_data(owner)
        });
        let placed: Vec<_> = lacking
            .filter_map(|owner| placing.place_on(self.wanted, (owner.node, owner.index), cause.deploy))
            .collect();
        decision.commands.extend((!placed.is_empty()).then_some(Command::PlaceAllocs(placed)));
    }

    /// Returns true if each of the owner's replicas has a healthy sidecar of the wanted version.
    fn is_complete(&self) -> bool {
        let is_served = |owner: &&Arc<Alloc>| {
            self.beside(owner)
                .is_some_and(|it| self.is_current(it) && replica(self.cluster, it).health == Health::Healthy)
        };
        self.owners.len() >= self.count && self.owners.iter().all(is_served)
    }

    fn is_current(&self, alloc: &Alloc) -> bool {
        alloc.version == self.wanted.version
            && self.owners.iter().any(|it| alloc.network_of.as_ref() == Some(&it.id))
    }

    fn beside(&self, owner: &Alloc) -> Option<&'a Arc<Alloc>> {
        self.allocs.iter().copied().find(|alloc| alloc.network_of.as_ref() == Some(&owner.id))
    }

    /// Returns true while an alloc that has lost its owner still holds data that its successor needs.
    fn waits_for_predecessor(&self) -> bool {
        let is_left =
            |alloc: &&Arc<Alloc>| !self.owners.iter().any(|it| alloc.network_of.as_ref() == Some(&it.id));
        let is_exclusive =
            |alloc: &&Arc<Alloc>| alloc.is_layer_retained || stops_first(self.cluster, self.wanted.workload);
        self.allocs.iter().any(|alloc| is_left(alloc) && is_exclusive(alloc))
            || handover::waits_for_writer(self.cluster, self.wanted)
    }

    /// Returns true if its volume is leaving a replica's node, or has left. A sidecar would start there with an empty one.
    fn is_parted_from_data(&self, owner: &Alloc) -> bool {
        last_volumes(self.cluster, self.wanted.workload, owner)
            .any(|(id, volume)| volume.node != owner.node || self.cluster.blocking_transfer(&id).is_some())
    }

    /// A replica without a check of its own may be waiting for a port that the sidecar opens.
    fn is_ready(&self, owner: &Alloc) -> bool {
        let has_check = matches!(self.cluster.runnables.get(&owner.version.hash), Some(Runnable::Service(it)) if it.health.is_some());
        let Workload { project, name } = self.wanted.workload;
        let depends = || {
            coming_spec(self.cluster, project).is_some_and(|it| {
                it.depends_on(name).contains(&self.owner.name) && !it.awaits_start(name, &self.owner.name)
            })
        };
        owner.offers_network() && (owner.status.phase == Phase::Healthy || !has_check || !depends())
    }
}

/// Stops the sidecars whose owners are ending. An owner reports that only after its open requests are answered.
pub(super) fn stop_with_owners(cluster: &Cluster, decision: &mut Decision) {
    if cluster.settings.container_network.is_none() {
        return;
    }
    let sidecars =
        cluster.allocs.values().filter(|it| it.network_of.is_some() && it.is_wanted() && !it.is_task);
    for sidecar in sidecars {
        let owner = owner_of(cluster, sidecar);
        let is_ending = |owner: &&Arc<Alloc>| {
            !owner.is_live()
                || owner.stop.is_some() && matches!(owner.status.phase, Phase::Stopping | Phase::Lost)
        };
        if owner.is_some_and(|owner| !is_ending(&owner)) {
            continue;
        }
        let is_outdated =
            stored_target(cluster, &sidecar.workload).is_some_and(|it| it.version != sidecar.version);
        let reason = match owner.and_then(|owner| owner.stop) {
            Some(StopReason::Moved) if is_outdated => StopReason::Replaced,
            reason => reason.unwrap_or(StopReason::Replaced),
        };
        decision.commands.push(Command::StopAllocs { allocs: vec![sidecar.id.clone()], reason });
    }
}

/// Lists the dependencies of a service's sidecars. The service waits for them too, unless they need it.
pub(super) fn dependencies_of_sidecars<'a>(
    project: &'a ProjectSpec,
    owner: &WorkloadName,
) -> Vec<&'a WorkloadName> {
    let sidecars = project.services.iter().filter(|spec| spec.container.network_owner() == Some(owner));
    let mut all: Vec<&WorkloadName> = sidecars.flat_map(|spec| &spec.depends_on).collect();
    all.retain(|name| !project.needs(name, owner));
    all
}
