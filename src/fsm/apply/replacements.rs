//! Decides how a replica begins that replaces another outside a deploy, as after a node's failure or in a drain.
//!
//! # Why
//! - A replica that has completed must not run again only because it leaves its node: it may be a migration. Its successor is
//!   placed as completed, and no node starts it. So it follows its volumes, and everything that counts replicas sees it.
//! - A replica with dependencies is placed at once, and only its start waits. No other replica can take its room meanwhile.

use std::sync::Arc;
use std::time::Duration;

use mill_model::spec::VolumeMount;
use mill_model::{AllocId, ContainerSpec, Ended, Failure, Phase, ProjectName, Timestamp, VolumeId, Workload};

use crate::alloc::{Alloc, StopReason, Version};
use crate::cluster::Cluster;
use crate::command::CommandOutput;
use crate::deploy::StepState;
use crate::level::{REPLACEMENTS, RESTORED_COMPLETIONS};

/// Longest time from the failure of a primary's disk, which ends its services, until its mirror has taken over.
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(2 * 60);

impl Cluster {
    pub(super) fn prepare_replacement(&self, new: &mut Alloc) {
        let step = self.active_deploy(&new.workload.project).and_then(|it| it.steps.get(&new.workload.name));
        let is_of_deploy =
            step.is_some_and(|it| matches!(it.state, StepState::Rolling | StepState::RollingBack));
        if self.level < REPLACEMENTS || is_of_deploy {
            return;
        }
        if let Some(end) = self.inherited_completion(new) {
            new.status.phase = Phase::Completed;
            new.status.last_end = Some(end.clone());
            return;
        }
        let service =
            self.projects.get(&new.workload.project).and_then(|it| it.services.get(&new.workload.name));
        new.awaits_dependencies = service.is_some_and(|it| !it.spec.depends_on.is_empty());
    }

    pub(super) fn start_allocs(&mut self, allocs: &[AllocId]) -> CommandOutput {
        for id in allocs {
            if let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.awaits_dependencies) {
                self.put_alloc(Alloc { awaits_dependencies: false, ..alloc.as_ref().clone() });
            }
        }
        CommandOutput::Plain
    }

    /// Returns true if a replica has ended only because its node went down, and its service must survive that. Docker would leave
    /// one with `restart: "no"` stopped after the boot, but the replica would have been replaced if the node had stayed down.
    pub fn was_interrupted(&self, alloc: &Alloc) -> bool {
        alloc.completed_with().is_some_and(|end| end.failure == Some(Failure::NodeDown)) && {
            let project = self.projects.get(&alloc.workload.project);
            let service = project.and_then(|it| it.services.get(&alloc.workload.name));
            service.is_some_and(|it| it.spec.requires_high_availability())
        }
    }

    /// Returns the value of [`Alloc::completion`] for a replica that leaves its node.
    pub(super) fn completion_to_keep(&self, alloc: &Alloc) -> Option<Ended> {
        alloc.completed_with().filter(|_| self.level >= REPLACEMENTS && !self.was_interrupted(alloc)).cloned()
    }

    /// Keeps the replicas that have completed from running again on the data of a transfer. A seed would overwrite it.
    pub(super) fn keep_completions(&mut self, users: &[AllocId]) {
        if self.level < RESTORED_COMPLETIONS {
            return;
        }
        for id in users {
            if let Some(user) = self.allocs.get(id).filter(|user| user.stop == Some(StopReason::Replaced)) {
                // A replica that has crashed may have done so because of the old data.
                let completion = self.completion_to_keep(user).filter(|end| end.failure.is_none());
                self.put_alloc(Alloc { completion, ..user.as_ref().clone() });
            }
        }
    }

    /// Lists the completed sidecars of these replicas that may have written to their volumes, through the owner's ports.
    pub(super) fn seeding_sidecars(&self, owners: &[AllocId]) -> Vec<AllocId> {
        let is_seed = |alloc: &&Arc<Alloc>| {
            alloc.network_of.as_ref().is_some_and(|owner| owners.contains(owner))
                && alloc.completed_with().is_some()
                && self
                    .runnables
                    .get(&alloc.version.hash)
                    .is_some_and(|it| self.may_seed(&alloc.workload.project, it.container()))
        };
        self.allocs.values().filter(is_seed).map(|alloc| alloc.id.clone()).collect()
    }

    /// Returns true for a sidecar whose owner has a volume, and that can't have set the network namespace up.
    fn may_seed(&self, project: &ProjectName, sidecar: &ContainerSpec) -> bool {
        let owner = sidecar.network_owner().and_then(|name| self.projects.get(project)?.services.get(name));
        self.level >= RESTORED_COMPLETIONS
            && !sidecar.options.adds_capability("NET_ADMIN")
            && owner.is_some_and(|owner| {
                let container = &owner.spec.container;
                container.persistent_volumes().next().is_some() || container.has_anonymous_volumes()
            })
    }

    /// Keeps a service's replicas completed when only its pin changes its version.
    pub(super) fn carry_completions(&mut self, service: &Workload, from: Version, to: Version) {
        if self.level < RESTORED_COMPLETIONS {
            return;
        }
        let has_completed =
            |alloc: &&Arc<Alloc>| alloc.completion.is_some() || alloc.completed_with().is_some();
        let completed = self.allocs_of(service).filter(|alloc| alloc.version == from).filter(has_completed);
        for alloc in completed.cloned().collect::<Vec<_>>() {
            self.put_alloc(Alloc { version: to, ..alloc.as_ref().clone() });
        }
    }

    /// Lets the replicas run again that have crashed just before their mirror took over. The same failure has ended them.
    pub(super) fn forget_recent_crashes(&mut self, users: &[Alloc]) {
        self.forget_crashes(users, TAKEOVER_TIME_MAX);
    }

    /// The same for crashes up to this age. A person may take any time to fail over.
    pub(super) fn forget_crashes(&mut self, users: &[Alloc], age_max: Duration) {
        for user in users.iter().filter_map(|user| self.allocs.get(&user.id)).cloned().collect::<Vec<_>>() {
            let is_crash = |end: &Ended| end.failure.is_some() && self.time.since(end.at) < age_max;
            if user.completion.as_ref().is_some_and(is_crash) {
                self.put_alloc(Alloc { completion: None, ..user.as_ref().clone() });
            }
        }
    }

    /// Returns true if the work of a completed replica outlasts its node. One volume with a later backup is enough, because a
    /// second run would overwrite it.
    pub(super) fn is_work_saved(&self, alloc: &Alloc) -> bool {
        let is_saved = |mount: &VolumeMount| {
            let volume = self.volumes.get(&VolumeId::new(&alloc.workload.project, &mount.name));
            let last = volume.and_then(|volume| volume.backups.last.as_ref());
            self.level >= RESTORED_COMPLETIONS
                && last.zip(alloc.completed_with()).is_some_and(|(last, end)| end.at < last.begun_at)
        };
        self.mounts_of(alloc).next().is_none() || self.mounts_of(alloc).any(is_saved)
    }

    /// Lets the replicas that have set a volume up run again on an empty one, unless they also write to one that has data.
    pub(super) fn forget_completions(&mut self, id: &VolumeId) {
        if self.level < RESTORED_COMPLETIONS {
            return;
        }
        let has_other_data = |cluster: &Self, mount: &VolumeMount| {
            let volume = cluster.volumes.get(&VolumeId::new(&id.project, &mount.name));
            mount.name != id.name && !mount.read_only && volume.is_some_and(|volume| !volume.is_deleted)
        };
        for alloc in self.allocs.clone().values() {
            if alloc.completion.is_some()
                && alloc.workload.project == id.project
                && self.mounts_of(alloc).any(|mount| mount.name == id.name)
                && !self.mounts_of(alloc).any(|mount| has_other_data(self, mount))
            {
                self.put_alloc(Alloc { completion: None, ..alloc.as_ref().clone() });
            }
        }
    }

    /// Lets the replicas of a restored state run again that have completed after their project's newest backup.
    pub fn forget_completions_after(&mut self, project: &ProjectName, saved_at: Timestamp) {
        for alloc in self.allocs.clone().values().filter(|alloc| alloc.workload.project == *project) {
            if alloc.completion.as_ref().is_some_and(|end| end.at > saved_at) {
                self.put_alloc(Alloc { completion: None, ..alloc.as_ref().clone() });
            }
        }
    }

    fn inherited_completion(&self, new: &Alloc) -> Option<&Ended> {
        let services = &self.projects.get(&new.workload.project)?.services;
        let spec = &services.get(&new.workload.name)?.spec;
        // Their work belongs to one node or one network namespace.
        let is_local = spec.per_node
            || spec.container.network_owner().is_some()
                && !self.may_seed(&new.workload.project, &spec.container)
            || services.values().any(|other| other.spec.container.network_owner() == Some(&spec.name));
        if is_local {
            return None;
        }

        let earlier = self.allocs_of(&new.workload).filter(|old| old.index == new.index && !old.is_task);
        let old = earlier.max_by_key(|old| (old.is_wanted(), old.placed_at))?;
        if old.version != new.version || self.was_interrupted(old) {
            return None;
        }
        // With start-first, it is stopped only after its successor is placed.
        if old.is_wanted() { old.completed_with() } else { old.completion.as_ref() }
    }
}
