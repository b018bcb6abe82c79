//! Streams the events of a deploy until its end.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_api::deploys::Trial;
use mill_api::{Progress, Pulling, Step};
use mill_control::leader::monitoring::monitored;
use mill_control::leader::{ahead, awaits_lost_replicas, explain};
use mill_control::prefetch::PrefetchState;
use mill_fsm::trial::CanaryPhase;
use mill_fsm::{Alloc, Cluster, Deploy, StepState};
use mill_model::{
    AllocStatus, DeployId, Ended, Failure, Incarnation, NodeName, Phase, Workload, WorkloadName,
};
use mill_views::why::lost_replica;
use mill_views::{PrefetchView, node_name, node_refusals};
use tokio::time::Instant;

use super::logs::tail;
use super::{ClientDisconnect, EventResponse, EventSender, answer, last_number};
use crate::lookup;
use crate::refusal::no_such_deploy;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(mill_api::progress::FOLLOW, stream);
}

async fn stream(
    Call { server, caller, cluster, head }: Call,
    id: DeployId,
) -> Answer<EventResponse<Progress>> {
    lookup::deploy(&cluster, id)?;
    let last = last_number(&head.headers)?.unwrap_or_default();
    Ok(answer(server.clone(), caller, |out| {
        let (pulls, obstacles) = (BTreeMap::new(), BTreeMap::new());
        let watch =
            Watch { server, id, last, pulls, pulls_due: Instant::now(), obstacles, trials: vec![], out };
        watch.run()
    }))
}

/// Pulls by the service that they are for and the node that does them.
type Pulls = BTreeMap<(WorkloadName, NodeName), Pulling>;

/// Presence of the image on the node after a pull has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Came {
    Yes,
    No,
    NotSaid,
}

struct Watch {
    server: Server,
    id: DeployId,
    /// The last event that was told.
    last: u64,
    /// Pulls that were told of and haven't ended.
    pulls: Pulls,
    /// Earliest time of the next report about the progress of pulls.
    pulls_due: Instant,
    /// Last report about each service whose update can't continue.
    obstacles: BTreeMap<WorkloadName, Step>,
    /// The trials that the client knows of.
    trials: Vec<Trial>,
    out: EventSender<Progress>,
}

impl Watch {
    async fn run(mut self) -> Result<(), ClientDisconnect> {
        let mut published = self.server.published.cluster.subscribe();
        loop {
            let cluster = published.borrow_and_update().clone();
            let Some(deploy) = cluster.deploys.get(&self.id).cloned() else {
                // Its project was forgotten while it was watched.
                return self.out.fail(&no_such_deploy(self.id)).await;
            };
            let under_way = self.under_way(&cluster, &deploy);
            self.tell_pulled(&cluster, &under_way).await?;
            self.tell_promoted(&deploy).await?;
            self.tell_events(&cluster, &deploy).await?;
            if deploy.outcome.is_some() {
                return self.out.end().await;
            }
            self.tell_pulling(under_way).await?;
            self.tell_obstacles(&cluster, &deploy).await?;
            self.tell_trials(&cluster, &deploy).await?;
            let pulling = self.expects_images(&cluster, &deploy);
            tokio::select! {
                changed = published.changed() => changed.map_err(|_| ClientDisconnect)?,
                () = tokio::time::sleep(self.server.timings.pull_shown_every), if pulling => {}
            }
        }
    }

    async fn tell_events(&mut self, cluster: &Cluster, deploy: &Deploy) -> Result<(), ClientDisconnect> {
        let told: Vec<Progress> = match mill_views::progress::events(cluster, deploy, self.last) {
            Some(events) => events
                .into_iter()
                .filter_map(|event| mill_views::progress::told(cluster, deploy, event))
                .collect(),
            None => {
                if self.last > 0 {
                    let message = "some events have expired; showing the current state".to_owned();
                    self.out.reset(&self.last, None, message).await?;
                }
                mill_views::progress::as_it_stands(cluster, deploy)
            }
        };
        for mut progress in told {
            add_tail(&self.server, &mut progress).await;
            self.last = self.last.max(progress.id);
            self.out.item(&progress.id.to_string(), &progress).await?;
        }
        // Events that tell nothing, and those of other projects, needn't be looked at again.
        self.last = self.last.max(cluster.events.back().map_or(0, |event| event.id));
        Ok(())
    }

    /// Returns the progress of the deploy's pulls.
    fn under_way(&self, cluster: &Cluster, deploy: &Deploy) -> Pulls {
        let view = self.server.view(cluster);
        let of_alloc = |alloc: &Arc<Alloc>| {
            let node = node_name(cluster, alloc.node);
            Some(((alloc.workload.name.clone(), node), view.pulling(alloc)?))
        };
        let mut under_way: Pulls = pulling(cluster, deploy).filter_map(of_alloc).collect();
        for ahead in view.ahead(deploy) {
            let key = (ahead.name, ahead.node);
            let trouble = match ahead.state {
                // What an alloc of it meets, its events tell.
                PrefetchState::Failing(failing) if is_unbegun(cluster, deploy, &key.0) => {
                    Some(failing.last.to_string())
                }
                _ => None,
            };
            let last = || self.pulls.get(&key).cloned().unwrap_or_default();
            let shown = ahead.pulling.or_else(|| Some(Pulling { trouble: Some(trouble?), ..last() }));
            if let Some(shown) = shown {
                under_way.entry(key).or_insert(shown);
            }
        }
        under_way
    }

    /// Returns true if images may be on their way, for allocs or ahead of them.
    fn expects_images(&self, cluster: &Cluster, deploy: &Deploy) -> bool {
        let wanted = ahead(cluster, deploy).count();
        let here = |ahead: &&PrefetchView| ahead.state == PrefetchState::Here;
        wanted > self.server.view(cluster).ahead(deploy).iter().filter(here).count()
            || pulling(cluster, deploy).next().is_some()
    }

    /// Says which images have come, before the events that follow from it. Of one that failed the events tell.
    async fn tell_pulled(&mut self, cluster: &Cluster, under_way: &Pulls) -> Result<(), ClientDisconnect> {
        let ended = self.pulls.keys().filter(|key| !under_way.contains_key(*key));
        for key in ended.cloned().collect::<Vec<_>>() {
            let (Some(last), came) = (self.pulls.get(&key), self.came(cluster, &key)) else { continue };
            let bytes = Some(last.bytes_total.max(last.bytes_done)).filter(|bytes| *bytes > 0);
            if came == Came::NotSaid {
                continue;
            }
            self.pulls.remove(&key);
            if came == Came::Yes {
                let (service, node) = key;
                self.tell_now(service, Step::Pulled { node, bytes }).await?;
            }
        }
        Ok(())
    }

    /// Returns the result, according to the state, of a pull that is no longer under way.
    fn came(&self, cluster: &Cluster, (service, node): &(WorkloadName, NodeName)) -> Came {
        let Some(deploy) = cluster.deploys.get(&self.id) else { return Came::No };
        let workload = Workload { project: deploy.project.clone(), name: service.clone() };
        let view = self.server.view(cluster);
        let ahead =
            view.ahead(deploy).into_iter().find(|ahead| ahead.name == *service && ahead.node == *node);
        if ahead.as_ref().is_some_and(|ahead| ahead.state == PrefetchState::Here) {
            return Came::Yes;
        }
        let mine = cluster.allocs_of(&workload);
        let mine = mine.filter(|alloc| alloc.deploy == self.id && node_name(cluster, alloc.node) == *node);
        let mine: Vec<&AllocStatus> = mine.map(|alloc| &alloc.status).collect();
        match () {
            () if mine.iter().any(|status| had_image(status)) => Came::Yes,
            // The node knows it first; its report follows.
            () if mine.iter().any(|status| status.phase == Phase::Pulling) => Came::NotSaid,
            () if mine.is_empty() && ahead.is_some() => Came::NotSaid,
            () => Came::No,
        }
    }

    /// Says how far pulls are, where that changed.
    async fn tell_pulling(&mut self, under_way: Pulls) -> Result<(), ClientDisconnect> {
        let now = Instant::now();
        if now < self.pulls_due {
            return Ok(());
        }
        for ((service, node), pulling) in under_way {
            let key = (service.clone(), node.clone());
            if self.pulls.get(&key) != Some(&pulling) {
                self.pulls.insert(key, pulling.clone());
                self.pulls_due = now + self.server.timings.pull_shown_every;
                self.tell_now(service, Step::Pulling { node, pulling }).await?;
            }
        }
        Ok(())
    }

    /// Says which updates can't continue and why, when that changes.
    async fn tell_obstacles(&mut self, cluster: &Cluster, deploy: &Deploy) -> Result<(), ClientDisconnect> {
        for step in deploy.steps.values().filter(|step| step.state == StepState::Rolling) {
            let workload = Workload { project: deploy.project.clone(), name: step.name.clone() };
            let Some(obstacle) = self.obstacle(cluster, &workload) else {
                self.obstacles.remove(&step.name);
                continue;
            };
            if self.obstacles.insert(step.name.clone(), obstacle.clone()).as_ref() != Some(&obstacle) {
                self.tell_now(step.name.clone(), obstacle).await?;
            }
        }
        Ok(())
    }

    fn obstacle(&self, cluster: &Cluster, workload: &Workload) -> Option<Step> {
        if let Some(unplaceable) = explain(cluster, &self.server.down(), workload) {
            return Some(Step::Unplaced { nodes: node_refusals(&unplaceable) });
        }
        if !awaits_lost_replicas(cluster, workload) {
            return None;
        }
        let reason = lost_replica(&self.server.view(cluster), workload)?;
        Some(Step::Blocked { reason: reason.what, hint: reason.hint.unwrap_or_default() })
    }

    /// Says which canaries were promoted, before the events that follow from it.
    async fn tell_promoted(&mut self, deploy: &Deploy) -> Result<(), ClientDisconnect> {
        let is_promoted = |trial: &mut Trial| {
            let phase = deploy.steps.get(&trial.service).and_then(|step| step.canary);
            trial.is_canary && matches!(phase, Some(CanaryPhase::Promoted(_)))
        };
        for trial in self.trials.extract_if(.., is_promoted).collect::<Vec<_>>() {
            self.tell_now(trial.service, Step::Promoted).await?;
        }
        Ok(())
    }

    /// Says which trials have begun. Each has the time of its beginning.
    async fn tell_trials(&mut self, cluster: &Cluster, deploy: &Deploy) -> Result<(), ClientDisconnect> {
        let trials: Vec<Trial> = deploy
            .trials()
            .chain(monitored(cluster, deploy))
            .map(|trial| mill_views::deploys::trial(&trial))
            .collect();
        for trial in trials.iter().filter(|trial| !self.trials.contains(trial)) {
            let for_ms = trial.until.map(|until| until.0.saturating_sub(trial.since.0));
            let (step, service) =
                (Step::OnTrial { is_canary: trial.is_canary, for_ms }, Some(trial.service.clone()));
            let progress = Progress { id: self.last, at: trial.since, service, alloc: None, step };
            self.out.item(&self.last.to_string(), &progress).await?;
        }
        self.trials = trials;
        Ok(())
    }

    /// Tells what no event tells, under the id of the last one: it isn't told again to those who come back.
    async fn tell_now(&self, service: WorkloadName, step: Step) -> Result<(), ClientDisconnect> {
        let at = self.server.now();
        let progress = Progress { id: self.last, at, service: Some(service), alloc: None, step };
        self.out.item(&self.last.to_string(), &progress).await
    }
}

/// Returns true if the alloc has got as far as a container.
fn had_image(status: &AllocStatus) -> bool {
    let for_want_of_it =
        |end: &Ended| matches!(end.failure, Some(Failure::NoSuchImage { .. } | Failure::PullFailed { .. }));
    match status.phase {
        Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy => true,
        Phase::Waiting | Phase::Failed | Phase::Stopped | Phase::Completed => {
            status.last_end.as_ref().is_some_and(|end| !for_want_of_it(end))
        }
        Phase::Pending | Phase::Pulling | Phase::Stopping | Phase::Lost => false,
    }
}

/// Returns true if the deploy has placed nothing of a service or task.
fn is_unbegun(cluster: &Cluster, deploy: &Deploy, name: &WorkloadName) -> bool {
    let workload = Workload { project: deploy.project.clone(), name: name.clone() };
    cluster.allocs_of(&workload).all(|alloc| alloc.deploy != deploy.id)
}

/// The deploy's allocs whose images are being fetched.
fn pulling<'a>(cluster: &'a Cluster, deploy: &'a Deploy) -> impl Iterator<Item = &'a Arc<Alloc>> {
    let workload = |name: &WorkloadName| Workload { project: deploy.project.clone(), name: name.clone() };
    let mine =
        deploy.steps.keys().flat_map(move |name| cluster.allocs_of(&workload(name)).collect::<Vec<_>>());
    mine.filter(|alloc| alloc.deploy == deploy.id && alloc.status.phase == Phase::Pulling)
}

/// Adds the last log lines to news of a failure.
pub(crate) async fn add_tail(server: &Server, progress: &mut Progress) {
    use mill_api::Step::{Failed, NotYetHealthy};
    if let (Some(alloc), Failed { attempt, log_tail, .. } | NotYetHealthy { attempt, log_tail, .. }) =
        (&progress.alloc, &mut progress.step)
    {
        *log_tail = tail(server, alloc, Some(Incarnation(*attempt))).await;
    }
}
