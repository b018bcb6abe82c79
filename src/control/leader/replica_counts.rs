//! Keeps every service at its count while no deploy works on it: what ended for good is replaced, what is too
//! much is stopped, what is on a node that is down or being emptied gets a successor elsewhere, and so does what keeps
//! failing on its node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_fsm::{Alloc, Command, Deploy, DeployKind, StepState, StopReason};
use mill_model::spec::companions;
use mill_model::{AllocId, DeployId, ProjectName, Workload, WorkloadName};

use super::departures::leaves_node;
use super::per_node::NodeRollouts;
use super::placement::Placer;
use super::rollbacks::is_going_down;
use super::rollouts::{RolloutCause, RolloutInput};
use super::sidecar_rollout::SidecarRollout;
use super::{Decision, LeaderInput};

pub(super) fn reconcile_services(facts: &LeaderInput<'_>, placing: &mut Placer<'_>, decision: &mut Decision) {
    let cluster = facts.cluster;
    let active = cluster.active_deploys();
    let moving = cluster.rebalance.as_ref().is_some_and(|known| known.moving.is_some());
    let leaving =
        moving || !facts.without_runtime.is_empty() || cluster.nodes.values().any(|node| node.drains);
    let leaves = |alloc: &Arc<Alloc>| {
        let is_stranded = facts.without_runtime.contains(&alloc.node);
        alloc.is_wanted() && (is_stranded || leaves_node(cluster, alloc))
    };
    for project in cluster.projects.values() {
        let deploy = active.get(&project.name).copied();
        if deploy.is_some_and(|deploy| {
            deploy.kind == DeployKind::Undeploy || is_going_down(cluster, &project.name)
        }) {
            continue;
        }
        let coming = deploy.into_iter().flat_map(|deploy| &deploy.target.services);
        let specs = project.services.values().map(|service| &*service.spec).chain(coming);
        let owners: BTreeSet<&WorkloadName> =
            specs.filter_map(|spec| spec.container.network_owner()).collect();
        for (name, service) in &project.services {
            let workload = Workload { project: project.name.clone(), name: name.clone() };
            let target = service.target();
            if service.spec.requires_high_availability() && !in_work(deploy, name) {
                stop_interrupted(facts, &workload, decision);
            }
            let cause = || RolloutCause {
                deploy: project.history.back().map_or(DeployId(0), |past| past.deploy),
                old: StopReason::Replaced,
            };
            if service.spec.container.network_owner().is_some() {
                let rollout =
                    SidecarRollout::of(facts, &workload, Some(target)).filter(|_| !in_work(deploy, name));
                rollout.iter().for_each(|rollout| rollout.carry_out(cause(), placing, decision));
                continue;
            }
            if service.spec.per_node && !service.is_stopped {
                let rollouts =
                    NodeRollouts::of(facts, &workload, Some(target)).filter(|_| !in_work(deploy, name));
                rollouts.into_iter().for_each(|rollouts| rollouts.carry_out(cause(), placing, decision));
                continue;
            }
            let may_leave = leaving || companions(&service.spec.place).next().is_some();
            let stays =
                || !owners.contains(name) && (!may_leave || !cluster.allocs_of(&workload).any(leaves));
            if cluster.is_settled(&workload, target) && stays() || in_work(deploy, name) {
                continue;
            }
            let posed = RolloutInput::new(facts, &workload, Some(target), &service.spec.update);
            posed.keep_count(facts, cause(), placing, decision);
        }
    }
    orphans(facts, &active, decision);
}

/// Stops the replicas that a reboot has ended permanently. The next decision replaces them.
fn stop_interrupted(facts: &LeaderInput<'_>, workload: &Workload, decision: &mut Decision) {
    let replicas =
        facts.cluster.allocs_of(workload).filter(|it| it.is_wanted() && facts.cluster.was_interrupted(it));
    let allocs: Vec<AllocId> = replicas.map(|alloc| alloc.id.clone()).collect();
    if !allocs.is_empty() {
        decision.commands.push(Command::StopAllocs { allocs, reason: StopReason::Replaced });
    }
}

/// Returns true if the project's running deploy is changing this service now.
fn in_work(deploy: Option<&Arc<Deploy>>, name: &WorkloadName) -> bool {
    let step = deploy.and_then(|deploy| deploy.steps.get(name));
    step.is_some_and(|step| matches!(step.state, StepState::Rolling | StepState::RollingBack))
}

/// Stops replicas of services that nothing asks for.
fn orphans(facts: &LeaderInput<'_>, active: &BTreeMap<&ProjectName, &Arc<Deploy>>, decision: &mut Decision) {
    let cluster = facts.cluster;
    let asked_for = |workload: &Workload| {
        let project = cluster.projects.get(&workload.project);
        project.is_some_and(|project| project.services.contains_key(&workload.name))
    };
    let lost = |workload: &&Workload| {
        !asked_for(workload) && !in_work(active.get(&workload.project).copied(), &workload.name)
    };
    let allocs: Vec<AllocId> = cluster
        .workloads_with_allocs()
        .filter(lost)
        .flat_map(|workload| cluster.allocs_of(workload))
        .filter(|alloc| alloc.is_wanted() && !alloc.is_task)
        .map(|alloc| alloc.id.clone())
        .collect();
    if !allocs.is_empty() {
        decision.commands.push(Command::StopAllocs { allocs, reason: StopReason::Removed });
    }
}
