//! Checks the rules that must hold at every step. The effects of a decision are judged by the state it was based on.
//! Actions on a container are judged by the agreed state and by the behavior of its program.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use mill_consensus::Payload;
use mill_fsm::command::NewAlloc;
use mill_fsm::{Alloc, Cluster, Command, Runnable, StepState, Target};
use mill_model::spec::{Place, Update, UpdateOrder};
use mill_model::{AllocId, Failure, NodeId, Phase, Workload};

use super::{SimResult, World, broken};
use crate::environment::{Container, Name};

impl World {
    /// An entry is applied: on every machine, in every life, the same at its place.
    pub(crate) fn judge_entry(&mut self, index: u64, term: u64, payload: &Payload) -> SimResult {
        let mut hasher = DefaultHasher::new();
        let command = if let Payload::Command(entry) = payload { Some(entry) } else { None };
        (term, command).hash(&mut hasher);
        let entry = hasher.finish();
        match *self.history.entry(index).or_insert(entry) == entry {
            true => Ok(()),
            false => broken(format!("two entries are applied at {index}")),
        }
    }

    /// A state that is published.
    pub(crate) fn judge_state(&mut self, cluster: &Cluster) -> SimResult {
        if let Err(what) = cluster.check() {
            return broken(format!("the state is broken: {what}"));
        }
        for alloc in cluster.allocs.values() {
            let status = &alloc.status;
            let over = status.phase.is_terminal();
            let up = matches!(status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
            let ended = status.last_end.as_ref().is_some_and(|end| end.incarnation >= status.incarnation);
            if up && ended {
                return broken(format!(
                    "{}.{} has ended and is {}",
                    alloc.id, status.incarnation, status.phase
                ));
            }
            let before = self.seen.insert(alloc.id.clone(), (status.incarnation, over));
            if alloc.is_task {
                let ends = over && before.is_none_or(|(_, was_over)| !was_over);
                let late = status.last_end.as_ref().and_then(|end| end.failure.as_ref());
                self.tally.spawned += u64::from(before.is_none() && alloc.deploy == mill_fsm::NO_DEPLOY);
                self.tally.killed += u64::from(ends && alloc.stop == Some(mill_fsm::StopReason::Killed));
                self.tally.timed_out += u64::from(ends && late == Some(&Failure::TimedOut));
            }
            let Some((incarnation, was_over)) = before else { continue };
            if status.incarnation < incarnation || (was_over && !over) {
                return broken(format!("{} was .{incarnation} (over: {was_over}), now {status:?}", alloc.id));
            }
        }
        self.seen.retain(|id, _| cluster.allocs.contains_key(id));
        Ok(())
    }

    /// Mill is about to end a container, or what is left of one.
    pub(crate) fn judge_end_of(&self, name: &Name) -> SimResult {
        let Some(container) = self.here.runtime.containers.get(name) else { return Ok(()) };
        if !container.is_running() || !container.known || container.deserves_its_end(self.now, self.wall()) {
            return Ok(());
        }
        let alloc = self.truth.as_ref().and_then(|(_, cluster)| cluster.allocs.get(&name.0));
        // One of an earlier number has ended, as far as anyone was told.
        let wanted = alloc.is_some_and(|alloc| alloc.is_wanted() && alloc.status.incarnation <= name.1);
        match wanted {
            true => broken(format!("{}.{} runs well and is wanted, and Mill ends it", name.0, name.1)),
            false => Ok(()),
        }
    }

    /// A container starts. What has ended, as far as everyone was told, has its place given away.
    pub(crate) fn judge_start_of(&self, name: &Name) -> SimResult {
        let Some((_, cluster)) = &self.truth else { return Ok(()) };
        // One that was removed may not know it yet.
        if cluster.was_removed(self.here.id) {
            return Ok(());
        }
        match cluster.allocs.get(&name.0).filter(|alloc| !alloc.is_live()) {
            // The leader has ended it while its node was away. The node stops it when it learns that.
            Some(alloc)
                if alloc
                    .status
                    .last_end
                    .as_ref()
                    .is_some_and(|end| end.failure == Some(Failure::NodeDown)) =>
            {
                Ok(())
            }
            Some(alloc) => {
                broken(format!("{} is {} and {}.{} starts", name.0, alloc.status.phase, name.0, name.1))
            }
            None => self.judge_secrets_of(name),
        }
    }

    /// A container starts with the versions that its alloc was placed with, whatever was set, rolled and deleted since.
    fn judge_secrets_of(&self, name: &Name) -> SimResult {
        let Some((_, cluster)) = &self.truth else { return Ok(()) };
        let (Some(container), Some(alloc)) =
            (self.here.runtime.containers.get(name), cluster.allocs.get(&name.0))
        else {
            return Ok(());
        };
        let pins = &container.assignment.container.pins;
        let text = cluster.runnables.get(&alloc.version.hash).map(Runnable::container);
        if text.is_some_and(|text| text.pins != *pins) {
            return broken(format!(
                "{}.{} starts with other secrets than agreed on: {pins:?}",
                name.0, name.1
            ));
        }
        for pin in pins {
            if cluster.sealed(pin).is_none() {
                return broken(format!("{}.{} starts, and the secret {pin} is no more", name.0, name.1));
            }
            if !pin.secret.scope.is_open_to(&alloc.workload.project) {
                return broken(format!("{}.{} starts with another project's {pin}", name.0, name.1));
            }
        }
        Ok(())
    }

    /// A node is about to remove a container of which it knows no owner. It must know them all.
    pub(crate) fn judge_sweep_of(&self, name: &Name) -> SimResult {
        let known = self.here.daemon.as_ref().is_some_and(|daemon| daemon.agent.begun.contains_key(&name.0));
        let alloc = self.truth.as_ref().and_then(|(_, cluster)| cluster.allocs.get(&name.0));
        match alloc {
            Some(alloc) if alloc.is_wanted() && !known => {
                broken(format!("{}.{} is swept away, and {} is wanted", name.0, name.1, name.0))
            }
            _ => Ok(()),
        }
    }

    /// Checks the leader's decision before any part of it is proposed.
    pub(crate) fn judge_decision(
        &mut self,
        cluster: &Cluster,
        down: &BTreeSet<NodeId>,
        commands: &[Command],
    ) -> SimResult {
        self.judge_affinity(cluster, commands)?;
        let mut stopped: BTreeMap<&Workload, BTreeSet<&AllocId>> = BTreeMap::new();
        for command in commands {
            if let Command::PlaceAllocs(allocs) = command {
                allocs.iter().try_for_each(|new| self.judge_slot(cluster, new))?;
            }
            let Command::StopAllocs { allocs, .. } = command else { continue };
            for alloc in allocs.iter().filter_map(|id| cluster.allocs.get(id)).filter(|alloc| !alloc.is_task)
            {
                stopped.entry(&alloc.workload).or_default().insert(&alloc.id);
            }
        }
        stopped.into_iter().try_for_each(|(workload, stopped)| {
            let loss = Loss { cluster, down, workload, stopped };
            match self.complaint(&loss) {
                Some(complaint) => {
                    let describe = |it: &Arc<Alloc>| {
                        let fate = if loss.stopped.contains(&it.id) { ", to be stopped" } else { "" };
                        format!("{} on {} is {}{fate}", it.id, it.node, it.status.phase)
                    };
                    let replicas: Vec<String> =
                        cluster.allocs_of(workload).filter(|it| it.is_wanted()).map(describe).collect();
                    broken(format!("{workload}: {complaint} ({}; down: {down:?})", replicas.join("; ")))
                }
                None => Ok(()),
            }
        })
    }

    /// Checks that with stop-first a replica's number is given again only when its previous replica has ended.
    fn judge_slot(&self, cluster: &Cluster, new: &NewAlloc) -> SimResult {
        if order_now(cluster, &new.workload) != Some(UpdateOrder::StopFirst) {
            return Ok(());
        }
        // It is unknown if a lost alloc still runs.
        let is_lost = |alloc: &Alloc| alloc.status.phase == Phase::Lost;
        let slot = |alloc: &&Arc<Alloc>| alloc.index == new.index && alloc.is_live() && !is_lost(alloc);
        if let Some(other) = cluster.allocs_of(&new.workload).find(slot) {
            return broken(format!(
                "{} gets the slot of {}, which is {}",
                new.id, other.id, other.status.phase
            ));
        }
        // A deposed leader that resumes after a stall decides from an old state, and can commit nothing.
        if self.truth.as_ref().is_some_and(|(_, newest)| cluster.time < newest.time) {
            return Ok(());
        }
        let in_slot = |name: &Name, container: &Container| {
            container.is_running()
                && !self.is_fenced(container)
                && container.assignment.workload == new.workload
                && container.assignment.index == new.index
                && !cluster.allocs.get(&name.0).is_some_and(|alloc| is_lost(alloc))
                && !self.given_up_replicas.contains(&name.0)
        };
        let mut members = self.containers().filter(|(node, ..)| !cluster.was_removed(*node));
        match members.find(|(_, name, container)| in_slot(name, container)) {
            Some((_, name, _)) => {
                broken(format!("{} gets the slot in which {}.{} runs", new.id, name.0, name.1))
            }
            None => Ok(()),
        }
    }

    fn complaint(&self, loss: &Loss<'_>) -> Option<String> {
        let cluster = loss.cluster;
        let deploy = cluster.active_deploy(&loss.workload.project);
        let step = deploy.and_then(|deploy| deploy.steps.get(&loss.workload.name));
        let Some(step) = step.filter(|s| matches!(s.state, StepState::Rolling | StepState::RollingBack))
        else {
            return kept_up(loss);
        };
        let rolling = step.state == StepState::Rolling;
        // An undeploy that has replaced the deploy stops all replicas without restoring the old version first.
        let next = cluster.waiting_deploys(&loss.workload.project).next();
        let is_cancelled = deploy.is_some_and(|deploy| deploy.cancelled.is_some());
        if !rolling && is_cancelled && next.is_some_and(|next| next.kind == mill_fsm::DeployKind::Undeploy) {
            return None;
        }
        let wanted = if rolling { step.to } else { step.from };
        let update = wanted.and_then(|target| update_of(cluster, target));
        let (Some(update), Some(to), Some(from)) = (update, step.to, step.from) else { return None };
        match order_now(cluster, loss.workload)? {
            // No replica was healthy when the step began, so a started one is as good as a healthy one.
            UpdateOrder::StartFirst if rolling && step.ignores_health => None,
            UpdateOrder::StartFirst => {
                let limits =
                    wanted.into_iter().flat_map(|it| [loss.replicas_max(it), loss.room_in_outage(it)]);
                let limit = limits.flatten().min();
                self.start_first(loss, within(to, limit), within(from, limit))
            }
            UpdateOrder::StopFirst if rolling => stop_first(loss, update, within(to, loss.replicas_max(to)))
                .or_else(|| self.without_image(loss, to)),
            UpdateOrder::StopFirst => None,
        }
    }

    /// Stop-first, a replica goes only when its successor's image is there.
    fn without_image(&self, loss: &Loss<'_>, to: Target) -> Option<String> {
        let (there, _) = loss.staying(|alloc| alloc.version == to.version);
        let (before, after) = loss.staying(|alloc| alloc.version != to.version);
        let image = &loss.cluster.runnables.get(&to.version.hash)?.container().image;
        let has_it = |digest| self.machines().any(|machine| machine.runtime.images.contains(digest));
        let is_there = image.digest.as_ref().is_some_and(has_it);
        let early = after < before && there < count(to.replicas) && !is_there;
        early.then(|| format!("{} of {before} replicas are stopped and {image} isn't there", before - after))
    }

    fn start_first(&self, loss: &Loss<'_>, to: Target, from: Target) -> Option<String> {
        let (before, after) = loss.healthy(|_| true);
        let floor = from.replicas.min(to.replicas);
        if after < before.min(count(floor)) {
            return Some(format!("of {before} healthy replicas {after} are left, {floor} must serve"));
        }
        let (before, after) = loss.healthy(|alloc| alloc.version == from.version);
        let bad = from.version != to.version && to.replicas > 0 && self.is_bad(loss.cluster, to);
        if bad && after < before.min(count(from.replicas)) {
            return Some(format!("{after} of {before} old replicas are left for a version that never works"));
        }
        None
    }

    fn is_bad(&self, cluster: &Cluster, target: Target) -> bool {
        let digest =
            cluster.runnables.get(&target.version.hash).and_then(|r| r.container().image.digest.as_ref());
        digest.and_then(|digest| self.kinds.get(digest)).is_some_and(|kind| kind.is_bad())
    }
}

/// Replicas that a decision stops.
struct Loss<'a> {
    cluster: &'a Cluster,
    /// The nodes whose daemons the leader has given up.
    down: &'a BTreeSet<NodeId>,
    workload: &'a Workload,
    stopped: BTreeSet<&'a AllocId>,
}

impl Loss<'_> {
    /// Replicas that stay, before and after.
    fn staying(&self, of: impl Fn(&Alloc) -> bool) -> (usize, usize) {
        let there: Vec<_> =
            self.cluster.allocs_of(self.workload).filter(|alloc| alloc.is_wanted() && of(alloc)).collect();
        (there.len(), there.iter().filter(|alloc| !self.stopped.contains(&alloc.id)).count())
    }

    /// Returns the number of replicas that a version's limit per node allows on the nodes that run the service and are up.
    fn replicas_max(&self, target: Target) -> Option<u32> {
        let place = self.cluster.runnables.get(&target.version.hash)?.place();
        let running =
            self.cluster.allocs_of(self.workload).filter(|it| it.is_live() && it.status.phase != Phase::Lost);
        // A drained node gets no successor for a replica that it has stopped.
        let takes_work = |node| self.cluster.nodes.get(&node).is_some_and(mill_fsm::Node::takes_work);
        let running = running.filter(|it| it.is_wanted() || takes_work(it.node));
        let nodes: BTreeSet<_> =
            running.map(|alloc| alloc.node).filter(|node| !self.down.contains(node)).collect();
        let per_node = place.iter().find_map(|rule| match rule {
            Place::MaxPerNode { replicas } => Some(*replicas),
            Place::ApartFrom { service } if *service == self.workload.name => Some(1),
            _ => None,
        })?;
        Some(per_node * u32::try_from(nodes.len()).ok()?)
    }

    /// Returns the number of replicas for which the nodes that are up have the memory, if others are down.
    fn room_in_outage(&self, target: Target) -> Option<u32> {
        let needed = self.cluster.runnables.get(&target.version.hash)?.container().reservation().memory.0;
        let mut total = 0;
        for (id, node) in self.cluster.nodes.iter().filter(|(id, _)| !self.down.contains(id)) {
            let own = self.cluster.allocs_of(self.workload).filter(|it| it.node == *id && it.is_live());
            let room = node.free().memory.0 + own.map(|it| it.resources.memory.0).sum::<u64>();
            total += room.checked_div(needed)?;
        }
        u32::try_from(total).ok().filter(|_| !self.down.is_empty())
    }

    fn healthy(&self, of: impl Fn(&Alloc) -> bool) -> (usize, usize) {
        self.staying(|alloc| alloc.status.phase == Phase::Healthy && of(alloc))
    }
}

/// Checks that no needed replica is stopped while no deploy works on the service.
fn kept_up(loss: &Loss<'_>) -> Option<String> {
    let project = loss.cluster.projects.get(&loss.workload.project)?;
    let service = project.services.get(&loss.workload.name)?;
    let (before, after) = loss.healthy(|_| true);
    // A move doesn't wait for other replicas that a deploy has left starting.
    let has_successor = |old: &Alloc| loss.healthy(|new| new.index == old.index).1 > 0;
    let (without_successor, kept) = loss.healthy(|alloc| !has_successor(alloc));
    let short = service.spec.update.order == UpdateOrder::StartFirst
        && kept < without_successor
        && after < before.min(count(service.target().replicas));
    short.then(|| format!("of {before} healthy replicas {after} are left though no deploy works on it"))
}

fn stop_first(loss: &Loss<'_>, update: &Update, to: Target) -> Option<String> {
    // A failing replica serves no requests.
    let fails = |alloc: &Alloc| alloc.status.failures > 0 && alloc.status.phase != Phase::Healthy;
    let is_old = |alloc: &Alloc| alloc.version != to.version && !fails(alloc);
    let (old_before, old) = loss.staying(is_old);
    let (_, new) = loss.healthy(|alloc| alloc.version == to.version);
    // One that doesn't serve yet isn't missed.
    let (serving_before, serving) = loss.healthy(|_| true);
    if old == old_before || serving == serving_before || new >= count(to.replicas) {
        return None;
    }
    let slots = count(to.replicas);
    // An update does without lost replicas, unless that leaves none serving.
    let is_passed_over =
        |alloc: &&Arc<Alloc>| alloc.status.phase == Phase::Lost && (alloc.stop.is_some() || !is_old(alloc));
    let lost =
        if serving > 0 { loss.cluster.allocs_of(loss.workload).filter(is_passed_over).count() } else { 0 };
    let missing = slots.saturating_sub(old + new + lost);
    (missing > count(update.parallel))
        .then(|| format!("{missing} of {slots} replicas are missing, at most {} may", update.parallel))
}

/// Returns the order in which replicas of a service replace each other now.
fn order_now(cluster: &Cluster, workload: &Workload) -> Option<UpdateOrder> {
    let deploy = cluster.active_deploy(&workload.project);
    let step = deploy.and_then(|deploy| deploy.steps.get(&workload.name).map(|step| (deploy, step.state)));
    let named = |spec: &&mill_model::ServiceSpec| spec.name == workload.name;
    match step {
        Some((deploy, StepState::Rolling)) => Some(deploy.target.services.iter().find(named)?.update.order),
        Some((deploy, StepState::RollingBack)) => Some(deploy.before.get(&workload.name)?.spec.update.order),
        _ => Some(cluster.projects.get(&workload.project)?.services.get(&workload.name)?.spec.update.order),
    }
}

fn update_of(cluster: &Cluster, target: Target) -> Option<&Update> {
    match cluster.runnables.get(&target.version.hash)? {
        Runnable::Service(spec) => Some(&spec.update),
        Runnable::Task(_) => None,
    }
}

fn within(target: Target, limit: Option<u32>) -> Target {
    Target { replicas: target.replicas.min(limit.unwrap_or(u32::MAX)), ..target }
}

fn count(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
