//! Counts the requests of versions that are on trial, and has them promoted or rolled back (see [`mill_control::verdict`]).
//!
//! # Why
//! The counts are only in the leader's memory. A new leader counts from nothing, so it promotes canaries only after it has seen
//! them for their whole time itself. For the same reason, time doesn't count while a node that is up gives no counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mill_api::load::{self, LoadQuery};
use mill_api::nodes::NodeState;
use mill_api::routes::RouteTraffic;
use mill_api::top::Top;
use mill_control::verdict::{self, Requests};
use mill_fsm::trial::{Trial, TrialChange};
use mill_fsm::{Cluster, Command, Deploy, StepReason};
use mill_model::{AllocId, DeployId, NodeName, Timestamp, Workload, WorkloadName};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::observer::Observer;
use super::{sum_load, usage};
use crate::kit::{Job, JobResult};

/// A trial, by its deploy, its service and its beginning.
type TrialId = (DeployId, WorkloadName, Timestamp);

/// The requests of one trial so far.
struct Evidence {
    /// Time for which all requests were counted.
    observed: Duration,
    new: RouteTraffic,
    old: RouteTraffic,
}

pub(super) struct Judge {
    observer: Arc<Observer>,
    earlier: Option<(Instant, Top)>,
    evidence: BTreeMap<TrialId, Evidence>,
}

impl Job for Judge {
    type Work = ();

    async fn next(&mut self) {
        let has_trials = |cluster: &Arc<Cluster>| timed_trials(cluster).next().is_some();
        let Self { observer, earlier, evidence } = self;
        if earlier.is_some() {
            sleep(observer.timings.trial_look).await;
        }
        let mut state = observer.published.cluster.subscribe();
        let mut role = observer.published.role.subscribe();
        while !(has_trials(&observer.cluster()) && observer.published.role.borrow().is_leading) {
            *earlier = None;
            evidence.clear();
            drop(state.wait_for(has_trials).await);
            drop(role.wait_for(|role| role.is_leading).await);
        }
    }

    /// A verdict that isn't written is reached again in the next run.
    async fn run(&mut self, (): ()) -> JobResult {
        let verdicts = self.look().await;
        let undecided = self.evidence.len().saturating_sub(verdicts.len());
        if let Some(log) = self.observer.log() {
            for written in join_all(verdicts.into_iter().map(|verdict| log.write(verdict))).await {
                written?;
            }
        }
        Ok(format!("versions on trial: {undecided}"))
    }
}

/// The trials that Mill decides. Canaries without a time are a user's to judge.
fn timed_trials(cluster: &Cluster) -> impl Iterator<Item = (&Deploy, Trial<'_>)> {
    let active = cluster.deploys.values().filter(|deploy| deploy.is_active());
    active.flat_map(|deploy| deploy.trials().filter(|it| it.until.is_some()).map(move |it| (&**deploy, it)))
}

/// Returns a node that may have visitors and hasn't reported their requests.
fn uncounted(top: &Top) -> Option<&NodeName> {
    let may_serve = |state| !matches!(state, NodeState::Joining | NodeState::Down);
    top.nodes.iter().find(|node| may_serve(node.state) && !node.counts_requests).map(|node| &node.name)
}

impl Judge {
    pub(super) const fn new(observer: Arc<Observer>) -> Self {
        Self { observer, earlier: None, evidence: BTreeMap::new() }
    }

    /// Counts the requests since the last look, and returns the verdicts.
    async fn look(&mut self) -> Vec<Command> {
        let mut verdicts = vec![];
        let cluster = self.observer.cluster();
        let now = usage::of_cluster(&self.observer, &cluster).await;
        let earlier = self.earlier.take();
        let added = earlier.as_ref().map(|(_, earlier)| now.requests_since(earlier)).unwrap_or_default();
        let was_whole = earlier.as_ref().is_none_or(|(_, earlier)| uncounted(earlier).is_none());
        let observed = match uncounted(&now).filter(|_| was_whole) {
            Some(node) => {
                warn!(%node, "canaries wait, since a node doesn't report its requests");
                Duration::ZERO
            }
            None => earlier.filter(|_| was_whole).map(|(at, _)| at.elapsed()).unwrap_or_default(),
        };
        self.earlier = Some((Instant::now(), now));
        let mut known = std::mem::take(&mut self.evidence);
        for (deploy, trial) in timed_trials(&cluster).collect::<Vec<_>>() {
            let id = (deploy.id, trial.step.name.clone(), trial.since);
            let workload = Workload { project: deploy.project.clone(), name: trial.step.name.clone() };
            let mut evidence = match known.remove(&id) {
                Some(evidence) => Evidence { observed: evidence.observed + observed, ..evidence },
                None if trial.is_canary => Evidence::new(RouteTraffic::default()),
                None => Evidence::new(self.requests_before(&cluster, deploy, &workload).await),
            };
            evidence.add(&cluster, &workload, &trial, &added);
            if let Some(change) = evidence.verdict(&trial) {
                let (new, old) = (evidence.new.requests, evidence.old.requests);
                info!(service = %workload, deploy = %deploy.id, new, old, ?change, "a trial is decided");
                verdicts.push(Command::AdvanceTrial(deploy.id, change));
            }
            self.evidence.insert(id, evidence);
        }
        verdicts
    }

    /// The requests of a service in the time before a deploy.
    async fn requests_before(&self, cluster: &Cluster, deploy: &Deploy, service: &Workload) -> RouteTraffic {
        let query = LoadQuery { of: Some(service.to_string()) };
        let others = self.observer.ask_other_nodes(cluster, |api, _| {
            let query = query.clone();
            async move { api.call(load::GET, &(), &query).await }
        });
        let points = sum_load(&self.observer, others.await, |workload| workload == service).into_iter();
        let (start, span) =
            (deploy.started_at.unwrap_or(deploy.created_at), self.observer.timings.usual_errors_over);
        let mut all = RouteTraffic::default();
        points
            .filter(|point| point.at <= start && start < point.at.after(span))
            .for_each(|it| all.add(&it.traffic));
        all
    }
}

impl Evidence {
    fn new(old: RouteTraffic) -> Self {
        Self { observed: Duration::ZERO, new: RouteTraffic::default(), old }
    }

    fn add(
        &mut self,
        cluster: &Cluster,
        service: &Workload,
        trial: &Trial<'_>,
        added: &BTreeMap<AllocId, RouteTraffic>,
    ) {
        for alloc in cluster.allocs_of(service) {
            let is_new = trial.step.to.is_some_and(|to| to.version == alloc.version);
            let side = if is_new { &mut self.new } else { &mut self.old };
            added.get(&alloc.id).into_iter().for_each(|requests| side.add(requests));
        }
    }

    /// Errors end a trial at once. Times count only at its end, since a program is slowest at its start.
    fn verdict(&self, trial: &Trial<'_>) -> Option<TrialChange> {
        let [new, old] =
            [&self.new, &self.old].map(|it| Requests { errors: it.errors, durations: &it.durations });
        let is_over = trial.is_canary && self.observed >= trial.until?.since(trial.since);
        let name = trial.step.name.clone();
        let at_end = || verdict::slower(new, old).or_else(|| verdict::starved(new, old));
        match verdict::more_errors(new, old).or_else(|| is_over.then(at_end).flatten()) {
            Some(regression) => Some(TrialChange::Fail(name, StepReason::Regression(regression))),
            None => is_over.then_some(TrialChange::Promote(vec![name])),
        }
    }
}
