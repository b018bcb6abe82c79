//! Selects the images that each node fetches during deploys. Decides if a replica may be stopped, given the image of
//! its successor.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::{Change, Cluster, Deploy, Step, StepReason, StepState};
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, ContainerSpec, DeployId, ImageRef, NodeId, Phase, Workload, WorkloadName};
use mill_scheduler::Action;

use super::LeaderInput;
use super::deploys::DeployContext;
use super::forecast::forecast;
use super::rollouts::RolloutInput;
use crate::prefetch::{PrefetchPlan, PrefetchState};

/// Images that a deploy's unfinished steps are going to start. None once it is being taken back.
pub fn ahead<'a>(
    cluster: &'a Cluster,
    deploy: &'a Deploy,
) -> impl Iterator<Item = (&'a WorkloadName, &'a ImageRef)> {
    let containers = open(deploy).filter_map(|step| Some((&step.name, container(cluster, step)?)));
    containers.flat_map(|(name, container)| container.images().map(move |image| (name, image)))
}

fn open(deploy: &Deploy) -> impl Iterator<Item = &Step> {
    let goes_on = deploy.is_active() && deploy.cancelled.is_none();
    deploy.steps.values().filter(move |step| {
        let open = matches!(step.state, StepState::Waiting | StepState::Rolling);
        let starts = matches!(step.change, Change::Create | Change::Replace | Change::Scale | Change::Run);
        goes_on && open && starts
    })
}

fn container<'a>(cluster: &'a Cluster, step: &Step) -> Option<&'a ContainerSpec> {
    let runnable = cluster.runnables.get(&step.to?.version.hash)?;
    Some(runnable.container())
}

/// Returns the images that each node must fetch now. The placement of a deploy's replicas is forecast once, when the
/// deploy begins. A requested fetch stays requested until no step will start the image any more: a forecast shifts as
/// replicas come and go, and must not abort a running fetch.
pub(super) fn wanted(facts: &LeaderInput<'_>) -> BTreeMap<NodeId, PrefetchPlan> {
    let (cluster, before) = (facts.cluster, facts.fetching);
    let mut wanted = BTreeMap::new();
    let mut latest: BTreeMap<&ImageRef, DeployId> = BTreeMap::new();
    let asked: BTreeSet<DeployId> =
        before.asked.values().flat_map(|fetches| fetches.values().copied()).collect();
    for deploy in cluster.deploys.values().filter(|deploy| deploy.is_active()) {
        // Ids grow.
        latest.extend(ahead(cluster, deploy).map(|(_, image)| (image, deploy.id)));
        if !asked.contains(&deploy.id) {
            foresee(facts, deploy, &mut wanted);
        }
    }
    for (node, fetches) in before.asked.iter().filter(|(node, _)| cluster.nodes.contains_key(*node)) {
        for (image, deploy) in fetches.keys().filter_map(|image| latest.get_key_value(image)) {
            want_image(&mut wanted, *node, image, *deploy);
        }
    }
    wanted
}

/// A deploy's images on the nodes where its replicas would be placed now; stop-first also where old ones make room.
fn foresee(facts: &LeaderInput<'_>, deploy: &Deploy, wanted: &mut BTreeMap<NodeId, PrefetchPlan>) {
    let cluster = facts.cluster;
    if open(deploy).next().is_none() {
        return;
    }
    let forecasts = forecast(cluster, facts.down, &deploy.target, open(deploy));
    for step in open(deploy) {
        let Some(container) = container(cluster, step) else { continue };
        let placed =
            forecasts.get(&step.name).into_iter().flat_map(|forecast| forecast.placed.keys().copied());
        placed.for_each(|node| want(wanted, node, container, deploy.id));
        if is_stop_first(deploy, step) {
            let workload = Workload { project: deploy.project.clone(), name: step.name.clone() };
            let old = cluster.allocs_of(&workload).filter(|alloc| alloc.is_live());
            old.for_each(|alloc| want(wanted, alloc.node, container, deploy.id));
        }
    }
}

fn is_stop_first(deploy: &Deploy, step: &Step) -> bool {
    let service = deploy.target.services.iter().find(|service| service.name == step.name);
    service.is_some_and(|service| service.stops_first())
}

/// Adds a container's images to what a node shall fetch.
pub(super) fn want(
    wanted: &mut BTreeMap<NodeId, PrefetchPlan>,
    node: NodeId,
    container: &ContainerSpec,
    deploy: DeployId,
) {
    container.images().for_each(|image| want_image(wanted, node, image, deploy));
}

fn want_image(wanted: &mut BTreeMap<NodeId, PrefetchPlan>, node: NodeId, image: &ImageRef, deploy: DeployId) {
    let latest = wanted.entry(node).or_default().entry(image.clone()).or_insert(deploy);
    *latest = deploy.max(*latest);
}

impl DeployContext<'_, '_, '_> {
    /// Of a stop-first rollout's actions those that may be taken: an old replica is stopped only once the node where
    /// its successor would be placed has the image. What it lacks it is told to fetch.
    ///
    /// # Errors
    /// A node can't get the image: the step is to turn back.
    pub(super) fn admit(
        &mut self,
        posed: &RolloutInput<'_>,
        actions: Vec<Action>,
    ) -> Result<Vec<Action>, StepReason> {
        let rollout = posed.rollout();
        let needs_room = rollout.order == UpdateOrder::StopFirst && rollout.misses_some();
        let Some(wanted) = posed.wanted().filter(|_| needs_room) else { return Ok(actions) };
        let cluster = self.facts.cluster;
        let container = wanted.runnable.container();
        let is_old = |action: &Action| matches!(action, Action::Stop { id } if !posed.is_new(id));
        let (mut stops, mut admitted): (Vec<Action>, Vec<Action>) = actions.into_iter().partition(is_old);
        // A silent daemon can't stop its replica, which would only lose its traffic.
        let is_unsupervised = |id: &AllocId| {
            let alloc = cluster.allocs.get(id);
            alloc.is_some_and(|alloc| {
                alloc.status.phase == Phase::Healthy && self.facts.down.contains(&alloc.node)
            })
        };
        stops.retain(|stop| !matches!(stop, Action::Stop { id } if is_unsupervised(id)));
        let leaving = stops.iter().filter_map(|stop| match stop {
            Action::Stop { id } => cluster.allocs.get(id),
            Action::Start { .. } => None,
        });
        let leaving: Vec<_> = leaving.collect();
        let nodes = self.placing.successors(wanted, &leaving);
        for (stop, node) in stops.into_iter().zip(nodes) {
            // A replica that no node could replace keeps running, whatever happens to the deploy.
            let Some(node) = node else { continue };
            want(&mut self.decision.fetches, node, container, self.deploy.id);
            let shortage =
                |node| self.facts.fetching.shortage(node, wanted.workload, &container.image, self.deploy.id);
            if let Some(reason) = cluster.nodes.get(&node).and_then(shortage) {
                return Err(reason);
            }
            match self.facts.fetching.heard_of_all(node, container, self.deploy.id) {
                Some(PrefetchState::Here) => admitted.push(stop),
                Some(PrefetchState::Failing(failing)) if failing.is_final() => {
                    let Some(node) = cluster.nodes.get(&node) else { continue };
                    let (node, failure) = (node.facts.name.clone(), failing.last.clone());
                    return Err(StepReason::FetchFailed { node, failure });
                }
                Some(PrefetchState::UnderWay | PrefetchState::Failing(_)) | None => {}
            }
        }
        Ok(admitted)
    }
}

#[cfg(test)]
mod tests;
