//! Runs one piece of work for each of several things that the state asks for, all at once.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::Cluster;

use crate::member::MemberContext;

/// Returns when the state has no keys any more. Work is dropped when its key goes, and begun again if it ends before that.
pub(super) async fn each<O: NodeDrivers, K: Ord + Clone, F: Future<Output = ()>>(
    node: &MemberContext<O>,
    keys: impl Fn(&Cluster) -> BTreeSet<K>,
    work: impl Fn(K) -> F,
) {
    let (mut published, mut works) = (node.published.cluster.subscribe(), FuturesUnordered::new());
    let mut running: BTreeMap<K, AbortHandle> = BTreeMap::new();
    loop {
        let cluster = published.borrow_and_update().clone();
        let wanted = keys(&cluster);
        running.extract_if(.., |key, _| !wanted.contains(key)).for_each(|(_, work)| work.abort());
        for key in wanted {
            running.entry(key.clone()).or_insert_with(|| {
                let (work, handle) = abortable(work(key.clone()));
                works.push(async move { work.await.ok().map(|()| key) });
                handle
            });
        }
        if running.is_empty() {
            return;
        }
        tokio::select! {
            _ = published.changed() => {}
            ended = works.next() => drop(ended.flatten().and_then(|key| running.remove(&key))),
        }
    }
}
