//! Finds out whether this node's volumes have failed over while it was off (see [`crate::channels::Confirmations`]).
//!
//! # Why
//! Without a leader, the standby node can tell: it completes every failover itself, so it knows of each one that has begun.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mill_api::transfers::{self, TransferQuery, TransferState};
use mill_api::{Api, ClientError, Code, volumes};
use mill_fsm::Cluster;
use mill_model::VolumeId;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::info;

use super::observer::Observer;
use crate::kit::{Job, JobResult};

/// Pause between two attempts. A database is down meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct FailoverCheck {
    observer: Arc<Observer>,
    due: Instant,
}

impl Job for FailoverCheck {
    type Work = ();

    async fn next(&mut self) {
        sleep_until(self.due).await;
        let mut state = self.observer.published.cluster.subscribe();
        drop(state.wait_for(|cluster| !self.pending(cluster).is_empty()).await);
    }

    async fn run(&mut self, (): ()) -> JobResult {
        self.due = Instant::now() + RETRY_INTERVAL;
        let has_leader = self.observer.published.role.borrow().leader.is_some();
        if has_leader && let Some(log) = self.observer.log() {
            log.catch_up().await?;
            self.observer.backend.confirmations().note_caught_up();
            return Ok("the leader has confirmed this node's volumes".to_owned());
        }

        let cluster = self.observer.cluster();
        join_all(self.pending(&cluster).into_iter().map(|id| self.ask_standby_node(&cluster, id))).await;
        Ok(format!("unconfirmed volumes: {}", self.pending(&cluster).len()))
    }
}

impl FailoverCheck {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        Self { observer, due: Instant::now() }
    }

    fn pending<'a>(&self, cluster: &'a Cluster) -> Vec<&'a VolumeId> {
        let here = self.observer.node_name();
        let own = cluster.volumes.iter().filter(|(_, volume)| volume.node_name == here).map(|(id, _)| id);
        own.filter(|id| self.observer.backend.confirmations().is_pending(cluster, id)).collect()
    }

    /// A node that doesn't answer is asked again in the next run.
    async fn ask_standby_node(&self, cluster: &Cluster, id: &VolumeId) {
        let Some(Ok(api)) = cluster.standby(id).map(|standby| self.observer.api_of(standby.node)) else {
            return;
        };
        if let Ok(Ok(true)) = timeout(self.observer.timings.ask_deadline, self.is_here(&api, id)).await {
            info!(volume = %id, "the standby node has confirmed that the volume is still on this node");
            self.observer.backend.confirmations().confirm(cluster, id);
        }
    }

    /// The transfer is read first, so that a failover that ends between the two requests shows in the second.
    async fn is_here(&self, api: &Api, id: &VolumeId) -> Result<bool, ClientError> {
        let is_at_rest = match api.call(transfers::GET, id, &TransferQuery::default()).await {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => true,
            last => {
                matches!(last?.state, TransferState::Done | TransferState::Failed | TransferState::Cancelled)
            }
        };
        let volume = api.call(volumes::GET, id, &()).await?;
        Ok(is_at_rest && volume.node == self.observer.node_name() && !volume.node_removed)
    }
}
