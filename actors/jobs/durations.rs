//! Records the durations of deploys and tasks for Prometheus, where this node leads. So the sum over all nodes has each once.

use std::sync::Arc;

use metrics::histogram;
use mill_fsm::{Cluster, Event, EventKind, NO_DEPLOY, Project};
use mill_model::Phase;

use crate::kit::{Job, JobResult};
use crate::member::{JobContext, MemberContext};
use crate::recorder::outcome;

pub(super) struct Durations {
    node: Arc<MemberContext>,
    /// The last event that is recorded. `None` while this node doesn't lead.
    recorded: Option<u64>,
}

impl Durations {
    pub(super) fn new(context: JobContext) -> Self {
        Self { node: context.node, recorded: None }
    }
}

impl Job for Durations {
    type Work = Arc<Cluster>;

    async fn next(&mut self) -> Arc<Cluster> {
        let Self { node, recorded } = self;
        node.until_some(|| {
            let cluster = node.cluster();
            let newest = newest_event(&cluster);
            *recorded = node.is_leading().then(|| recorded.unwrap_or(newest));
            recorded.is_some_and(|recorded| recorded < newest).then_some(cluster)
        })
        .await
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        let seen = self.recorded.replace(newest_event(&cluster));
        let events = cluster.events.iter().rev().take_while(|event| Some(event.id) > seen);
        events.for_each(|event| record(&cluster, event));
        Ok("up to date".to_owned())
    }
}

fn newest_event(cluster: &Cluster) -> u64 {
    cluster.events.back().map_or(0, |event| event.id)
}

fn record(cluster: &Cluster, event: &Event) {
    match &event.kind {
        EventKind::DeployChanged { deploy, outcome: Some(_), .. } => {
            let Some(deploy) = cluster.deploys.get(deploy) else { return };
            let took = event.at.since(deploy.started_at.unwrap_or(event.at));
            histogram!("mill_deploy_duration_seconds", "outcome" => mill_views::deploys::state(deploy).as_str()).record(took);
        }
        EventKind::AllocChanged { alloc, workload, phase, failure, stopping, .. } if phase.is_terminal() => {
            let Some(alloc) = cluster.allocs.get(alloc).filter(|alloc| alloc.is_task) else { return };
            let is_success = *phase != Phase::Failed && failure.is_none() && !stopping;
            let mut labels = vec![("outcome", outcome(is_success).to_owned())];
            // Other tasks may have any name, and each name would stay in memory.
            let is_deployed = |project: &Project| project.tasks.contains_key(&workload.name);
            if alloc.deploy != NO_DEPLOY || cluster.projects.get(&workload.project).is_some_and(is_deployed) {
                labels
                    .extend([("project", workload.project.to_string()), ("task", workload.name.to_string())]);
            }
            histogram!("mill_task_duration_seconds", &labels).record(event.at.since(alloc.placed_at));
        }
        _ => {}
    }
}
