//! Records the durations of deploys and tasks for Prometheus, where this node leads. So the sum over all nodes has each once.

use std::sync::Arc;

use metrics::histogram;
use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::{Cluster, Event, EventKind, NO_DEPLOY, Project};
use mill_model::Phase;

use super::{Log, Work};
use crate::member::MemberContext;
use crate::recorder::outcome;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    if !node.is_leading() {
        return None;
    }
    Some(Box::pin(async move {
        let newest = |cluster: &Cluster| cluster.events.back().map(|event| event.id);
        let mut published = node.published.cluster.subscribe();
        let mut seen = newest(&published.borrow_and_update());
        loop {
            tokio::select! {
                _ = published.changed() => {}
                () = node.until_deposed() => return,
            }
            let cluster = Arc::clone(&published.borrow_and_update());
            cluster
                .events
                .iter()
                .rev()
                .take_while(|event| Some(event.id) > seen)
                .for_each(|event| record(&cluster, event));
            seen = newest(&cluster);
        }
    }))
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
