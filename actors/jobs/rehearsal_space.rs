//! Ends a rehearsal before its copy fills a disk that it shares with other projects.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join, join_all};
use mill_drivers_runtime::containers::{Signal, State};
use mill_fsm::rehearsal::RehearsalStep;
use mill_fsm::{Cluster, Command};
use mill_model::{NodeId, ProjectName, Timestamp};
use tokio::time::sleep;

use crate::kit::{Job, JobResult};
use crate::member::{JobContext, MemberContext};

/// A writer at 1 GB/s takes a tenth of the node's reserve of 2 GiB in this time.
const INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct RehearsalSpace(pub(super) JobContext);

impl Job for RehearsalSpace {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        let has_copy = || !copies_on(&node.cluster(), node.identity.node).is_empty();
        node.until_due(|| has_copy().then_some(Timestamp(0))).await;
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        if node.outside.drivers.volumes.room().await.is_none_or(|room| room.0 > 0) {
            return Ok("the disk has space".to_owned());
        }

        let cluster = node.cluster();
        let copies = copies_on(&cluster, node.identity.node);
        let reason = format!("the disk of {} is nearly full, so the copy was stopped", node.identity.name);
        let ends = cluster.rehearsals.iter().filter_map(|(project, rehearsal)| {
            let is_here = project.rehearsal_copy().is_some_and(|copy| copies.contains(&copy));
            let end = RehearsalStep::End(rehearsal.begun_at, Some(reason.clone()));
            (is_here && rehearsal.end.is_none()).then(|| log.write(Command::Rehearse(project.clone(), end)))
        });
        // The containers must neither wait for a leader, nor get their time to stop.
        let (ended, ()) = join(join_all(ends), kill(node, &cluster, &copies)).await;
        match ended.into_iter().filter_map(Result::err).find(|error| !error.is_rejection()) {
            Some(error) => Err(error.into()),
            None => Ok("stopped the copies, because the disk is nearly full".to_owned()),
        }
    }
}

/// Lists the copies that are restored to a node, or have a container there.
fn copies_on(cluster: &Cluster, node: NodeId) -> BTreeSet<ProjectName> {
    let mut copies = BTreeSet::new();
    if cluster.rehearsals.is_empty() {
        return copies;
    }
    let running = cluster.allocs_on(node).filter(|it| it.is_live()).map(|it| &it.workload.project);
    let restored = cluster.active_transfers().filter(|it| it.to == node).map(|it| &it.project);
    copies.extend(running.chain(restored).filter(|it| cluster.rehearsal_in(it).is_some()).cloned());
    copies
}

/// The next run finds a container that this has missed, or that was started again.
async fn kill(node: &MemberContext, cluster: &Cluster, copies: &BTreeSet<ProjectName>) {
    let containers = &node.outside.drivers.containers;
    let allocs = cluster.allocs_on(node.identity.node);
    for alloc in allocs.filter(|it| it.is_live() && copies.contains(&it.workload.project)).collect::<Vec<_>>()
    {
        for container in containers.list(&alloc.id).await.unwrap_or_default() {
            if matches!(container.state, State::Running { .. }) {
                drop(containers.signal(&container.name, Signal::KILL).await);
            }
        }
    }
}
