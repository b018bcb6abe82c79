//! Fetches data that only other nodes have: details of their allocs, the resource use of these, and the progress of
//! their images. The nodes are asked when a user wants to see the data.
//!
//! # Why
//! The data is outdated within seconds. So it is not replicated, and sent only on request. Any number of viewers
//! costs as much as one. A node that doesn't answer at once leaves a gap.

use std::future::Future;
use std::sync::Arc;

use mill_api::allocs::AllocQuery;
use mill_api::{Api, ClientError};
use mill_fsm::Cluster;
use mill_model::NodeName;
use mill_views::View;

use super::caller::Caller;
use super::server::Server;

impl Server {
    /// Returns the view for answers that show the resource use of allocs. If another node asks, the view has only
    /// this node's own data.
    pub(super) async fn whole_view<'a>(&'a self, cluster: &'a Cluster, caller: &Caller) -> View<'a> {
        let read = async {
            let reports = self.ask_others(cluster, caller, |api, node| async move {
                let all = api.allocs(&AllocQuery::default()).await?;
                Ok(all.into_iter().filter(|alloc| alloc.node == node).collect::<Vec<_>>())
            });
            Arc::new(reports.await.into_iter().flatten().map(|alloc| (alloc.id.clone(), alloc)).collect())
        };
        let elsewhere = match caller.is_passed_on {
            true => Arc::default(),
            false => self.caches.remote_allocs.get(self.timings.usage_shared_for, read).await,
        };
        View { elsewhere, ..self.view(cluster) }
    }

    /// Asks all other nodes at once, and returns the answers that come soon. If another node asks, no node is asked.
    pub(super) async fn ask_others<T, F>(
        &self,
        cluster: &Cluster,
        caller: &Caller,
        ask: impl Fn(Api, NodeName) -> F,
    ) -> Vec<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        if caller.is_passed_on {
            return vec![];
        }
        self.ask_other_nodes(cluster, ask).await
    }
}
