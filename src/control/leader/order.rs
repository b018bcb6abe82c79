//! Decides when a step of a deploy begins. A service starts after its dependencies, and stops before them.

use std::collections::BTreeSet;

use mill_fsm::{Change, DeployKind, Step, StepState};
use mill_model::{Workload, WorkloadName};

use super::deploys::DeployContext;
use super::readiness::Dependency;
use super::shutdowns::signalled_at;
use super::sidecar_rollout::dependencies_of_sidecars;
use crate::stop_order::Dependencies;

pub(super) enum Readiness {
    Ready,
    NotYet,
    /// This service or task has failed.
    Never(WorkloadName),
}

/// One step that waits for another.
type Wait<'a> = (&'a Step, &'a WorkloadName);

impl<'a> DeployContext<'a, '_, '_> {
    pub(super) fn readiness(&mut self, step: &'a Step) -> Readiness {
        if step.is_stop() {
            return match self.wait_for(self.before_stop(step)) {
                Readiness::Ready if self.has_finishing_dependent(step) => Readiness::NotYet,
                readiness => readiness,
            };
        }
        if self.deploy.defers_task(step) {
            let is_open = |other: &Step| {
                !other.state.is_ended() && other.to.is_some() && !self.deploy.defers_task(other)
            };
            if self.deploy.steps.values().any(is_open) {
                return Readiness::NotYet;
            }
        }

        if self.awaits_companion(step) {
            return Readiness::NotYet;
        }

        // A sidecar begins together with its owner.
        let deploy = self.deploy;
        let owner = deploy.target.service(&step.name).and_then(|spec| spec.container.network_owner());
        let of_owner = match owner.and_then(|name| deploy.steps.get(name)) {
            Some(owner) if owner.state == StepState::Waiting => self.readiness(owner),
            Some(owner) if !matches!(owner.state, StepState::Rolling | StepState::Done) => {
                return Readiness::Never(owner.name.clone());
            }
            _ => Readiness::Ready,
        };
        let mut waits = self.before_start(step);
        waits.retain(|(_, name)| Some(*name) != owner);
        match self.wait_for(waits) {
            Readiness::Ready => of_owner,
            own => own,
        }
    }

    /// Returns true if a service that the step's replicas must run beside may still change its nodes.
    fn awaits_companion(&self, step: &Step) -> bool {
        let target = &self.deploy.target;
        target.companions_of(&step.name).filter_map(|name| self.deploy.steps.get(name)).any(|companion| {
            matches!(companion.state, StepState::Waiting | StepState::Rolling)
                && companion.to.is_some()
                && step.to.is_some()
                // Its sidecar may wait for this step.
                && !target.needs(&companion.name, &step.name)
        })
    }

    fn wait_for(&mut self, waits: Vec<Wait<'_>>) -> Readiness {
        let mut readiness = Readiness::Ready;
        for (step, name) in waits {
            match self.dependency(step, name) {
                Dependency::Met => {}
                Dependency::Pending => readiness = Readiness::NotYet,
                Dependency::PendingUntil(deadline) => {
                    self.decision.wake_at(deadline);
                    readiness = Readiness::NotYet;
                }
                Dependency::Failed if self.deploy.target.is_optional(&step.name, name) => {}
                Dependency::Failed => return Readiness::Never(name.clone()),
            }
        }
        readiness
    }

    fn before_start(&self, step: &'a Step) -> Vec<Wait<'a>> {
        let deploy = self.deploy;
        let former = deploy.steps.values().filter(|other| self.takes_volume(step, other));
        // After `down db`, a config names a dependency that it lacks. The removal of that waits for this step.
        let stays =
            |name: &&WorkloadName| deploy.steps.get(*name).is_none_or(|it| it.change != Change::Remove);
        let needed = deploy.target.depends_on(&step.name).iter();
        let needed = needed.chain(dependencies_of_sidecars(&deploy.target, &step.name)).filter(stays);
        let names = needed.chain(former.map(|other| &other.name));
        let mut waits: Vec<Wait<'a>> = names.map(|name| (step, name)).collect();
        if !matches!(deploy.kind, DeployKind::RunState { .. }) {
            return waits;
        }

        // A migration doesn't run again, but the service behind it still needs the database.
        let mut open: Vec<&WorkloadName> = waits.iter().map(|(_, name)| *name).collect();
        let mut seen = BTreeSet::new();
        while let Some(name) = open.pop() {
            let Some(task) = deploy.steps.get(name).filter(|other| other.is_task && seen.insert(name)) else {
                continue;
            };
            open.extend(deploy.target.depends_on(name));
            waits.extend(deploy.target.depends_on(name).iter().map(|needed| (task, needed)));
        }
        waits
    }

    fn before_stop(&self, step: &'a Step) -> Vec<Wait<'a>> {
        let steps = &self.deploy.steps;
        // Its successor waits for it.
        if steps.values().any(|other| self.takes_volume(other, step)) {
            return vec![];
        }
        let dependents = self.dependents(&step.name);
        let comes_first = |other: &&Step| {
            if other.change == step.change {
                other.is_stop() && dependents.contains(&other.name)
            } else {
                // Services that have left the config stop last, when no other can still use them.
                step.change == Change::Remove
            }
        };
        steps.values().filter(comes_first).map(|other| (step, &other.name)).collect()
    }

    /// Returns true if an old replica that needs a removed service is still finishing its work.
    fn has_finishing_dependent(&self, step: &'a Step) -> bool {
        let is_finishing = |name: &WorkloadName| {
            let workload = Workload { project: self.deploy.project.clone(), name: name.clone() };
            self.facts.cluster.allocs_of(&workload).any(|alloc| signalled_at(alloc).is_some())
        };
        step.change == Change::Remove && self.dependents(&step.name).into_iter().any(is_finishing)
    }

    fn dependents(&self, name: &'a WorkloadName) -> BTreeSet<&'a WorkloadName> {
        let services = self.deploy.before.values().map(|service| &*service.spec);
        Dependencies::new(services, self.facts.cluster.projects.get(&self.deploy.project)).dependents(name)
    }
}
