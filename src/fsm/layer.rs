//! Passes the writable layer of a stopped replica on to its successor on the same node.
//!
//! A successor with the same spec continues with the layer: after a restart, or a stop and a start. A successor with a new
//! anonymous volume is *seeded*: the volume starts with the files that the old replica had at its path.
//!
//! # Why
//! - **A layer stays in the directory of the alloc that created it**, so no crash can interrupt a handover. That alloc isn't
//!   forgotten while the layer is needed.
//! - **A seed is a copy.** If the update fails, the old version gets its layer back.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mill_model::{AllocId, ProjectName, SpecHash, Workload};

use crate::level::REPLICA_DATA;
use crate::{Alloc, Cluster, DeployKind, StepState, StopReason};

impl Alloc {
    /// The alloc in whose directory its writable layer is.
    pub fn layer_owner(&self) -> &AllocId {
        self.layer_of.as_ref().unwrap_or(&self.id)
    }
}

impl Cluster {
    /// Returns true if a replica with the spec `next` needs the writable layer of `old`.
    pub fn inherits_layer(&self, old: &Alloc, next: SpecHash) -> bool {
        let Some(runnable) = self.runnables.get(&next) else { return false };
        let options = &runnable.container().options;
        if self.level < REPLICA_DATA || old.is_task {
            false
        } else if self.is_same_container(old, next) {
            options.keep_writes
        } else {
            options.anonymous_volumes.iter().any(|volume| !old.has_anonymous_volume(&volume.path))
        }
    }

    /// Returns true if `next` is the spec of `old`, or replaces it in a restart, which changes only the contents of mounted files.
    pub fn is_same_container(&self, old: &Alloc, next: SpecHash) -> bool {
        let is_restart = || {
            let kind = self.active_deploy(&old.workload.project).map(|deploy| &deploy.kind);
            matches!(kind, Some(DeployKind::Restart { service }) if *service == old.workload.name)
        };
        old.version.hash == next || is_restart()
    }

    /// The stopping or stopped replicas whose layers wait for a replica with the spec `next`, the latest first.
    pub fn retained_layers(&self, service: &Workload, next: SpecHash) -> Vec<&Alloc> {
        let wanted = self.allocs_of(service).filter(|alloc| alloc.is_wanted() && alloc.version.hash == next);
        let copied: BTreeSet<&AllocId> = wanted.filter_map(|alloc| alloc.seeded_from.as_ref()).collect();
        let waits = |old: &&Alloc| {
            old.is_layer_retained && !copied.contains(&old.id) && self.inherits_layer(old, next)
        };
        let mut retained: Vec<&Alloc> = self.allocs_of(service).map(AsRef::as_ref).filter(waits).collect();
        retained.sort_by_key(|old| Reverse((old.is_live(), old.status.since)));
        retained
    }

    /// Returns true if the layer in the directory of this alloc is in use, or is kept for a successor.
    pub fn needs_layer(&self, owner: &Alloc) -> bool {
        let mut users = self.allocs_of(&owner.workload).filter(|alloc| *alloc.layer_owner() == owner.id);
        users.any(|alloc| {
            alloc.is_layer_retained || alloc.is_wanted() || alloc.is_live() && alloc.id != owner.id
        })
    }

    /// Returns true if a successor will need the layer of a replica that is being stopped.
    pub(crate) fn has_heir(&self, alloc: &Alloc, reason: StopReason) -> bool {
        let Workload { project, name } = &alloc.workload;
        let service = self.projects.get(project).and_then(|project| project.services.get(name));
        if self.level < REPLICA_DATA
            || service.is_none_or(|it| !self.is_same_container(alloc, it.version.hash))
        {
            return false;
        }
        let step = self.active_deploy(project).and_then(|deploy| deploy.steps.get(name));
        let next = step.filter(|step| step.state == StepState::Rolling).and_then(|step| step.to);
        let comes_back = match reason {
            StopReason::Replaced | StopReason::RolledBack => true,
            StopReason::Surplus => {
                let target = next.or_else(|| step?.from);
                target.is_some_and(|target| target.replicas == 0)
            }
            StopReason::Removed | StopReason::Killed | StopReason::Moved => false,
        };
        comes_back && self.inherits_layer(alloc, next.map_or(alloc.version.hash, |next| next.version.hash))
    }

    /// Connects a new replica with a layer that is retained on its node.
    pub(crate) fn inherit_layer(&mut self, new: &mut Alloc) {
        let mut retained = self.retained_layers(&new.workload, new.version.hash).into_iter();
        let Some(old) = retained.find(|old| old.node == new.node && !old.is_live()).cloned() else { return };
        if self.is_same_container(&old, new.version.hash) {
            new.layer_of = Some(old.layer_owner().clone());
            self.put_alloc(Alloc { is_layer_retained: false, ..old });
        } else {
            new.seeded_from = Some(old.id);
        }
    }

    /// Gives up the layers that no replica will come for, at the end of a deploy.
    pub(crate) fn release_layers(&mut self, project: &ProjectName) {
        let retained = self
            .allocs
            .values()
            .filter(|alloc| alloc.is_layer_retained && alloc.workload.project == *project);
        let unneeded: Vec<_> =
            retained.filter(|alloc| !self.lacks_replicas(&alloc.workload)).cloned().collect();
        for alloc in unneeded {
            self.put_alloc(Alloc { is_layer_retained: false, ..alloc.as_ref().clone() });
        }
    }

    /// Returns true if a deployed service is stopped, or has fewer replicas of its version than it should.
    pub(crate) fn lacks_replicas(&self, workload: &Workload) -> bool {
        let service = self.projects.get(&workload.project).and_then(|it| it.services.get(&workload.name));
        service.is_some_and(|service| {
            let running = self
                .allocs_of(workload)
                .filter(|alloc| alloc.is_wanted() && alloc.version == service.version);
            running.count() < service.spec.replicas.max(1) as usize
        })
    }
}
