//! Combines the questions that concurrent withdrawals have for one node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mill_model::NodeId;
use tokio::sync::OnceCell;

/// Asks whether a node has applied a log index to its tables, and has no open requests with some replicas.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) index: u64,
    pub(super) addresses: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The node didn't confirm its tables in time.
    Unconfirmed,
    /// Some of the replicas may have open requests.
    Draining,
    Drained,
}

/// Sends one query to each node at a time. Those that arrive meanwhile are merged into the next one.
#[derive(Clone, Default)]
pub struct Batches(Arc<Mutex<BTreeMap<NodeId, Batch>>>);

#[derive(Default)]
struct Batch {
    query: Query,
    ticket: Ticket,
}

/// A caller's place in a batch.
#[derive(Clone, Default)]
struct Ticket {
    result: Arc<OnceCell<Progress>>,
    /// Shared by all batches of a node.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Batches {
    pub(super) async fn ask<F: Future<Output = Progress>>(
        &self,
        node: NodeId,
        query: &Query,
        send: impl FnOnce(Query) -> F,
    ) -> Progress {
        let Ticket { result, turn } = self.join(node, query);
        let _turn = turn.lock().await;
        if let Some(progress) = result.get() {
            return *progress;
        }
        let Some(merged) = self.close(node, &result) else {
            // The caller that took the batch was cancelled.
            return send(query.clone()).await;
        };
        *result.get_or_init(|| send(merged)).await
    }

    fn join(&self, node: NodeId, query: &Query) -> Ticket {
        let mut batches = self.lock();
        let batch = batches.entry(node).or_default();
        batch.query.index = batch.query.index.max(query.index);
        batch.query.addresses.extend_from_slice(&query.addresses);
        batch.ticket.clone()
    }

    /// Returns the merged query, unless its batch was closed before.
    fn close(&self, node: NodeId, result: &Arc<OnceCell<Progress>>) -> Option<Query> {
        let mut batches = self.lock();
        let batch = batches.get_mut(&node).filter(|batch| Arc::ptr_eq(&batch.ticket.result, result))?;
        batch.ticket.result = Arc::default();
        Some(std::mem::take(&mut batch.query))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Batch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn queries_that_arrive_during_another_are_merged() {
        let batches = Batches::default();
        let sent = &Mutex::new(vec![]);
        let send = |query: Query| async move {
            tokio::task::yield_now().await;
            sent.lock().unwrap().push((query.index, query.addresses.join(" ")));
            if query.index == 1 { Progress::Drained } else { Progress::Draining }
        };
        let queries = [1, 3, 2].map(|index| Query { index, addresses: vec![format!("a{index}")] });
        let results =
            futures::future::join_all(queries.iter().map(|query| batches.ask(NodeId(1), query, send)));
        assert_eq!(results.await, [Progress::Drained, Progress::Draining, Progress::Draining]);
        assert_eq!(*sent.lock().unwrap(), [(1, "a1".to_owned()), (3, "a3 a2".to_owned())]);
    }
}
