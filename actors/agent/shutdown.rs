//! Stops the node's containers because its machine shuts down.
//!
//! Each one goes through the steps of any other stop: after its dependents it is withdrawn, runs `pre-stop`, and gets its signal.
//!
//! # Why
//! The node decides this alone, and each wait for the cluster is short: the other machines may be shutting down too.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use mill_alloc::Assignment;
use mill_control::stop_order;
use mill_fsm::Cluster;
use mill_model::{AllocId, ProjectName, Timings};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{Agent, Msg};
use crate::alloc;
use crate::kit::{ActorContext, Address, AskError, Reply};
use crate::withdrawal::Withdraw;

struct Shutdown {
    cluster: watch::Receiver<Arc<Cluster>>,
    withdraw: Withdraw,
    timings: Arc<Timings>,
}

struct LocalAlloc {
    assignment: Arc<Assignment>,
    address: Address<alloc::Msg>,
}

impl Agent {
    pub(super) fn halt(&mut self, ctx: &ActorContext<Self>, reply: Reply<()>) {
        let mut projects: BTreeMap<ProjectName, Vec<LocalAlloc>> = BTreeMap::new();
        for (id, address) in &self.addresses {
            let Some(assignment) = self.node.assignment(id) else { continue };
            let alloc = LocalAlloc { assignment: Arc::clone(assignment), address: address.clone() };
            projects.entry(assignment.workload.project.clone()).or_default().push(alloc);
        }

        let shutdown = Shutdown {
            cluster: self.home.cluster.clone(),
            withdraw: Arc::clone(&self.withdraw),
            timings: Arc::clone(ctx.timings()),
        };
        let work = async move {
            join_all(projects.iter().map(|(name, allocs)| shutdown.stop_project(name, allocs))).await;
            reply.send(());
        };
        self.shutdown = Some(ctx.spawn_task("shutdown", work, Msg::Done));
    }
}

impl Shutdown {
    async fn stop_project(&self, name: &ProjectName, allocs: &[LocalAlloc]) {
        let cluster = Arc::clone(&self.cluster.borrow());
        let workloads = allocs.iter().map(|alloc| &alloc.assignment.workload.name).collect();
        for stage in stop_order::stages(cluster.projects.get(name), &workloads) {
            let mut stops = vec![];
            for alloc in allocs.iter().filter(|alloc| stage.contains(&alloc.assignment.workload.name)) {
                stops.push(async move {
                    if let Err(error) = self.stop(alloc).await {
                        warn!(alloc = %alloc.assignment.alloc, %error, "the shutdown no longer waits for a container");
                    }
                });
            }
            join_all(stops).await;
        }
    }

    async fn stop(&self, LocalAlloc { assignment, address }: &LocalAlloc) -> Result<(), AskError> {
        let id = &assignment.alloc;
        let revision = address.ask(self.timings.ask_deadline, alloc::Msg::Withdraw).await?;
        let is_connected = self.await_commit(id, revision).await;
        if is_connected && !assignment.is_task() {
            (self.withdraw)(id.clone()).await;
        }

        // `pre-stop` has a grace period of its own.
        let deadline = assignment.container.stop.grace.saturating_mul(2) + self.timings.runtime_deadline;
        let revision = address.ask(deadline, |reply| alloc::Msg::Halt(Some(reply))).await?;
        // Otherwise the leader would take a replica that is never restarted for a lost one, and replace it.
        if is_connected {
            self.await_commit(id, revision).await;
        }
        Ok(())
    }

    /// Returns false if the cluster hasn't recorded this status in time, as without a quorum.
    async fn await_commit(&self, id: &AllocId, revision: u64) -> bool {
        let mut cluster = self.cluster.clone();
        let committed =
            cluster.wait_for(|it| it.allocs.get(id).is_none_or(|it| it.status.revision >= revision));
        let is_committed = timeout(self.timings.ask_deadline, committed).await.is_ok();
        if !is_committed {
            info!(alloc = %id, "no leader has recorded the stop of a container");
        }
        is_committed
    }
}
