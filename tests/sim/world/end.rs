//! Once nothing goes wrong any more: within a bounded time what runs is exactly what is wanted (P13). Of a cluster one machine
//! then goes for long, and the others run all of it; and comes back. The majority goes for good, and one machine takes over. Then all daemons die once more, and no container
//! notices (P2).

use std::collections::BTreeSet;

use mill_control::leader::{DownNodes, explain, explain_spawn, is_given_up_when_lost};
use mill_drivers_storage::disk::Crash;
use mill_fsm::{Cluster, Command};
use mill_model::limits::{HISTORY_KEPT, HISTORY_RECENT};
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, DeployId, NodeId, Phase, ProjectName, Timestamp, Workload};

use super::affinity::left_behind;
use super::log::note;
use super::machine::Machine;
use super::verdicts::Prediction;
use super::{Event, SimResult, World, broken};
use crate::daemon::raft::Proposer;
use crate::environment::Name;

/// Longest time from calm to peace: several deploys in a row with a deadline of ten minutes to each of their steps,
/// forwards and backwards.
const PEACE_WITHIN_MS: u64 = 12 * 3600 * 1000;
/// Peace must hold this long, so that a sweep falls into it.
const PEACE_HOLDS_MS: u64 = 70_000;
const LOOK_EVERY_MS: u64 = 1000;

/// Progress of the final phase of a story.
#[derive(Debug, Default)]
pub(crate) struct Calmness {
    began: Option<Timestamp>,
    peace_since: Option<Timestamp>,
    /// Machines that are away for long.
    pub(super) gone: BTreeSet<NodeId>,
    /// The verdict on the machine that is away, if it has no power.
    prediction: Prediction,
    has_missed_one: bool,
    has_lost_majority: bool,
    /// The machine that is to lead alone from its next start on.
    takes_over: Option<NodeId>,
    /// Containers that ran when the daemon last died in the calm phase.
    running: Option<BTreeSet<Name>>,
    /// Allocs whose lease has expired in the election that followed.
    expired: BTreeSet<AllocId>,
    last_complaint: String,
}

impl World {
    pub(super) fn look(&mut self) -> SimResult {
        let now = self.now;
        if self.calmness.began.is_none() {
            self.repair_programs();
        }
        let began = *self.calmness.began.get_or_insert(now);
        self.resume_nodes()?;
        match self.unrest() {
            None => {
                let since = *self.calmness.peace_since.get_or_insert(now);
                if let Some(before) = &self.calmness.running {
                    let running = self.running();
                    let mut changed = running.symmetric_difference(before);
                    if changed.any(|(alloc, _)| !self.calmness.expired.contains(alloc)) {
                        return broken(format!(
                            "{before:?} ran when the daemon died in peace, now {running:?}"
                        ));
                    }
                }
                if since.after(std::time::Duration::from_millis(PEACE_HOLDS_MS)) <= now {
                    return self.peace();
                }
            }
            Some(complaint) => {
                self.calmness.peace_since = None;
                self.calmness.last_complaint = complaint;
            }
        }
        if now.0 > began.0 + PEACE_WITHIN_MS {
            return broken(format!("no peace: {}", self.calmness.last_complaint));
        }
        self.at(LOOK_EVERY_MS, Event::Look);
        Ok(())
    }

    /// Nodes that the user has emptied have work again.
    fn resume_nodes(&mut self) -> SimResult {
        let drained = |(_, cluster): &(u64, Cluster)| {
            cluster.nodes.values().find(|node| node.drains).map(|node| node.facts.id)
        };
        match self.truth.as_ref().and_then(drained) {
            Some(node) if self.here.daemon.is_some() => {
                self.propose(Command::DrainNode { node, drains: false }, Proposer::User)
            }
            _ => Ok(()),
        }
    }

    fn peace(&mut self) -> SimResult {
        if self.calmness.running.is_some() {
            note!(self, "======== peace");
            self.done = true;
            return Ok(());
        }
        if self.revert_any()? {
            self.calmness.peace_since = None;
            self.at(LOOK_EVERY_MS, Event::Look);
            return Ok(());
        }
        // Of two one can't be missed.
        if self.nodes().len() > 2 && !self.calmness.has_missed_one {
            self.calmness.peace_since = None;
            self.at(LOOK_EVERY_MS, Event::Look);
            return self.miss_one();
        }
        if self.nodes().len() > 2 && !self.calmness.has_lost_majority {
            self.calmness.peace_since = None;
            self.at(LOOK_EVERY_MS, Event::Look);
            return self.lose_majority();
        }
        note!(self, "======== peace, once more");
        self.calmness.running = Some(self.running());
        self.calmness.peace_since = None;
        self.at(LOOK_EVERY_MS, Event::Look);
        for node in self.nodes() {
            self.visit(node);
            self.die(Crash::Process)?;
        }
        Ok(())
    }

    /// A zone, a machine, or only its daemon, goes for as long as it takes until there is peace without it; then it comes back.
    fn miss_one(&mut self) -> SimResult {
        if !self.calmness.gone.is_empty() {
            let prediction = std::mem::take(&mut self.calmness.prediction);
            self.judge_prediction(&prediction)?;
            self.calmness.has_missed_one = true;
            self.come_back();
            return Ok(());
        }
        self.visit_any();
        if let Some((zone, nodes)) = self.expendable_zone() {
            note!(self, "======== the zone {zone} is lost");
            self.tally.lost_zones += 1;
            self.calmness.prediction = self.predict_failure(Some(&zone));
            for node in nodes {
                self.visit(node);
                self.calmness.gone.insert(node);
                self.die(Crash::Forgetful)?;
            }
            return Ok(());
        }
        let prediction = self.predict_failure(None);
        self.go_for_long()?;
        if self.here.is_off {
            self.calmness.prediction = prediction;
        }
        Ok(())
    }

    /// All voters but one go for good, and that one leads alone: `mill recover`. When there is peace, the others come back
    /// after all.
    fn lose_majority(&mut self) -> SimResult {
        if !self.calmness.gone.is_empty() {
            self.calmness.has_lost_majority = true;
            self.come_back();
            return Ok(());
        }
        self.visit_any();
        self.user_changes_something()?;
        let soon = self.dice.below(5000);
        self.at(soon, Event::MajorityGoes);
        Ok(())
    }

    pub(super) fn majority_goes(&mut self) -> SimResult {
        let survivor = self.here.id;
        let voters = self.daemon()?.raft.voters();
        self.tally.majorities += 1;
        for voter in voters.into_iter().filter(|voter| *voter != survivor) {
            self.visit(voter);
            self.go_for_long()?;
        }
        self.visit(survivor);
        note!(self, "======== it takes over");
        self.calmness.takes_over = Some(survivor);
        self.die(Crash::Process)
    }

    /// The machine that takes over may lack the last writes. What others did because of them wasn't, as far as the cluster
    /// remembers.
    pub(crate) fn forget_lost_writes(&mut self, state: &[u8]) -> SimResult {
        let Ok(known) = Cluster::from_snapshot(state) else { return broken("the state can't be read") };
        self.acked.retain(|id, project| is_remembered(&known, *id, project));
        self.note_recovery(&known);
        self.seen.clear();
        self.truth = None;
        Ok(())
    }

    fn go_for_long(&mut self) -> SimResult {
        note!(self, "======== it goes for long");
        self.calmness.gone.insert(self.here.id);
        let crash = if self.dice.percent(50) { Crash::Process } else { Crash::Forgetful };
        self.die(crash)
    }

    pub(super) fn come_back(&mut self) {
        for node in std::mem::take(&mut self.calmness.gone) {
            self.visit(node);
            note!(self, "======== it comes back");
            self.at(1000, Event::Boot);
        }
    }

    /// Returns true if the current machine stays away.
    pub(super) fn is_gone(&self) -> bool {
        self.calmness.gone.contains(&self.here.id)
    }

    /// Returns true once on the machine that is to lead alone.
    pub(crate) fn takes_over(&mut self) -> bool {
        self.calmness.takes_over.take_if(|node| *node == self.here.id).is_some()
    }

    /// Returns the running containers of all machines.
    /// Excuses the end of a lease that no leader could renew in time. Elections take ten times as long here as in production.
    pub(crate) fn note_expiry(&mut self, alloc: &AllocId) {
        let has_led_long = |machine: &Machine| {
            let leader = machine.daemon.as_ref().and_then(|daemon| daemon.leader.as_ref());
            leader.is_some_and(|leader| self.now.since(leader.elected_at) > 2 * self.timings.lease_renewal)
        };
        if self.calmness.running.is_some() && !self.machines().any(has_led_long) {
            self.calmness.expired.insert(alloc.clone());
        }
    }

    fn running(&self) -> BTreeSet<Name> {
        let running = self.containers().filter(|(_, _, container)| container.is_running());
        running.map(|(_, name, _)| name.clone()).collect()
    }

    /// Returns the reason for which the simulation hasn't settled yet.
    pub(super) fn unrest(&self) -> Option<String> {
        let Some((index, cluster)) = &self.truth else { return Some("there is no state".to_owned()) };
        let down: DownNodes = self.calmness.gone.clone();
        let there = || self.machines().filter(|machine| !down.contains(&machine.id));
        if let Some(complaint) = there().find_map(|machine| is_behind(machine, *index)) {
            return Some(complaint);
        }
        if let Some(node) =
            self.nodes().iter().find(|id| !cluster.nodes.get(*id).is_some_and(|node| node.is_member))
        {
            return Some(format!("{node} is no member"));
        }
        if let Some(deploy) = cluster.deploys.values().find(|deploy| deploy.outcome.is_none()) {
            return Some(format!("deploy {} has no outcome", deploy.id));
        }
        if let Some(lost) = self.acked.iter().find(|(id, project)| !is_remembered(cluster, **id, project)) {
            return Some(format!("deploy {} was acknowledged and is lost", lost.0));
        }
        if let Some(task) = cluster.allocs.values().find(|alloc| alloc.is_task && alloc.is_live()) {
            return Some(format!("task {} is {}", task.id, task.status.phase));
        }
        let fits = |spawn: &&std::sync::Arc<mill_fsm::Spawn>| explain_spawn(cluster, &down, spawn).is_none();
        if let Some(task) = cluster.waiting_spawns().find(fits) {
            return Some(format!("task {} waits, and fits", task.id));
        }
        self.unfinished_volume_work(cluster, &down)
            .or_else(|| self.missing(cluster, &down))
            .or_else(|| left_behind(cluster, &down))
            .or_else(|| self.awaited_failover(cluster, &self.calmness.prediction))
            .or_else(|| there().find_map(|machine| extra(machine, cluster, &down)))
            .or_else(|| there().find_map(|machine| disagreement(machine, cluster)))
            .or_else(|| self.misled(cluster, &down))
    }

    /// Returns true once replicas should have left a dead daemon. Those with nowhere to go keep serving there.
    fn has_had_time_to_move(&self, node: NodeId) -> bool {
        let since = self.machine(node).and_then(|machine| machine.dead_since);
        since.is_some_and(|since| self.now.since(since) > self.timings.unsupervised_deadline * 2)
    }

    /// A service that doesn't run as wanted.
    fn missing(&self, cluster: &Cluster, down: &DownNodes) -> Option<String> {
        for project in cluster.projects.values() {
            for (name, service) in &project.services {
                let workload = Workload { project: project.name.clone(), name: name.clone() };
                let serves = |alloc: &&std::sync::Arc<mill_fsm::Alloc>| {
                    let machine = self.machine(alloc.node);
                    let name = (alloc.id.clone(), alloc.status.incarnation);
                    let container = machine.and_then(|machine| machine.runtime.containers.get(&name));
                    alloc.is_wanted()
                        && (!down.contains(&alloc.node) || self.has_had_time_to_move(alloc.node))
                        && alloc.status.phase == Phase::Healthy
                        && container.is_some_and(|container| container.is_running())
                };
                let all = cluster.allocs_of(&workload).filter(serves);
                let (right, other): (Vec<_>, Vec<_>) =
                    all.partition(|alloc| alloc.version == service.version);
                let serving = right.len();
                let is_there = |alloc: &&std::sync::Arc<mill_fsm::Alloc>| {
                    alloc.is_live() && alloc.status.phase != Phase::Lost
                };
                let there = cluster.allocs_of(&workload).filter(is_there).count();
                let away = away(cluster, down, &workload);
                let wanted = usize::try_from(service.target().replicas).unwrap_or(usize::MAX);
                // Others serve on where those that are wanted find no room.
                let no_room = serving + other.len() == there
                    && serving < wanted
                    && explain(cluster, down, &workload).is_some();
                let enough = wanted.saturating_sub(away)..=wanted;
                // Nor is one of another version stopped for such a replica.
                let all_taken = away > 0 && serving + other.len() + away >= wanted;
                if !enough.contains(&serving) && !no_room && !all_taken {
                    return Some(format!("{workload} has {serving} of {wanted} replicas"));
                }
            }
        }
        None
    }
}

/// Returns the reason for which a machine is behind: it has pending work, or doesn't know the whole state yet.
fn is_behind(machine: &Machine, index: u64) -> Option<String> {
    let Some(daemon) = &machine.daemon else { return Some("a daemon is away".to_owned()) };
    if daemon.raft.applied() < index {
        return Some(format!("{} has applied {} of {index}", machine.id, daemon.raft.applied()));
    }
    (!daemon.pulls.is_empty()).then(|| "a pull is under way".to_owned())
}

/// Counts the replicas of a stop-first service on machines that are away. They may still run there, so they aren't replaced.
fn away(cluster: &Cluster, down: &DownNodes, workload: &Workload) -> usize {
    let project = cluster.projects.get(&workload.project);
    let service = project.and_then(|project| project.services.get(&workload.name));
    let is_stop_first = service.is_some_and(|service| service.spec.update.order == UpdateOrder::StopFirst);
    let allocs = cluster.allocs_of(workload).filter(|alloc| {
        // A replica that keeps serving without its daemon isn't lost.
        alloc.status.phase != Phase::Lost || !is_given_up_when_lost(cluster, alloc)
    });
    allocs.filter(|alloc| is_stop_first && alloc.is_live() && down.contains(&alloc.node)).count()
}

/// Returns a leftover on a machine that the cluster state doesn't ask for.
fn extra(machine: &Machine, cluster: &Cluster, down: &DownNodes) -> Option<String> {
    for (name, container) in &machine.runtime.containers {
        let alloc = cluster.allocs.get(&name.0).filter(|alloc| alloc.is_wanted() && !alloc.is_task);
        let project = cluster.projects.get(&container.assignment.workload.project);
        let service = project.and_then(|project| project.services.get(&container.assignment.workload.name));
        let asked_for = alloc.zip(service).is_some_and(|(alloc, service)| {
            let waits = away(cluster, down, &alloc.workload) > 0;
            alloc.version == service.version || waits || explain(cluster, down, &alloc.workload).is_some()
        });
        if !asked_for || !container.is_running() {
            return Some(format!("container {}.{} is left ({:?})", name.0, name.1, container.state));
        }
    }
    let live = |id: &AllocId| cluster.allocs.get(id).is_some_and(|alloc| alloc.is_live());
    if let Some(alloc) = machine.runtime.scratch.iter().find(|id| !live(id)) {
        return Some(format!("directories of {alloc} are left"));
    }
    let alloc = machine.records.keys().find(|id| !cluster.allocs.contains_key(*id))?;
    Some(format!("the record of {alloc} is left"))
}

/// A difference between what a node says and what all agree on.
fn disagreement(machine: &Machine, cluster: &Cluster) -> Option<String> {
    let node = &machine.daemon.as_ref()?.agent.node;
    let mut ports = 0;
    for status in node.statuses() {
        let Some(alloc) = cluster.allocs.get(&status.id) else {
            return Some(format!("the node has {}, and no other node knows it", status.id));
        };
        // An end is final; what an earlier daemon told of it, and couldn't write down, stays as it was told.
        let same_end = status.phase.is_terminal() && alloc.status.phase.is_terminal();
        if alloc.status != *status && !same_end {
            return Some(format!("the node says {status:?}, the state {:?}", alloc.status));
        }
        if !status.phase.is_terminal() {
            ports += status.ports.len();
            if !machine.runtime.containers.contains_key(&(status.id.clone(), status.incarnation)) {
                return Some(format!("{} lives and has no container", status.id));
            }
        }
    }
    if node.ports_held() != ports {
        return Some(format!("{} ports are held, {ports} are in use", node.ports_held()));
    }
    let here: BTreeSet<&AllocId> = node.statuses().map(|status| &status.id).collect();
    let lost = cluster.allocs_on(machine.id).find(|alloc| alloc.is_live() && !here.contains(&alloc.id))?;
    Some(format!("{} is live and the node doesn't have it", lost.id))
}

/// Returns true if a deploy exists or was forgotten by rule: with its project, or because the history has grown past
/// it.
fn is_remembered(cluster: &Cluster, id: DeployId, project: &ProjectName) -> bool {
    let Some(project) = cluster.projects.get(project) else { return true };
    // A full history drops failures, stops and starts before older releases, but keeps its newest entries.
    let is_full = project.history.len() >= HISTORY_KEPT;
    let first_certain = if is_full { project.history.len() - HISTORY_RECENT } else { 0 };
    cluster.deploys.contains_key(&id)
        || project.history.get(first_certain).is_some_and(|past| id < past.deploy)
}
