//! Asks the NFS servers of this node's containers whether they answer, for `mill status`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_model::volume::file_server;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Log, Work};
use crate::alloc::ping;
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    let cluster = node.cluster();
    let live = cluster.allocs_on(node.identity.node).filter(|alloc| alloc.is_live());
    let containers = live.filter_map(|alloc| Some(cluster.runnables.get(&alloc.version.hash)?.container()));
    let servers: BTreeSet<String> =
        containers.flat_map(|it| it.exports()).map(|it| file_server(it).to_owned()).collect();
    if servers.is_empty() && node.channels.silent_servers.borrow().is_empty() {
        return None;
    }
    Some(Box::pin(async move {
        let ask = async |server: String| {
            let error = ping(node.outside.drivers().scratch(), &server, &node.timings).await.err()?;
            Some((server, error_chain(&error)))
        };
        let silent: BTreeMap<String, String> =
            join_all(servers.into_iter().map(ask)).await.into_iter().flatten().collect();
        let before = node.channels.silent_servers.send_replace(silent.keys().cloned().collect());
        for (_, error) in silent.iter().filter(|(server, _)| !before.contains(*server)) {
            warn!(error, "containers wait for their file server");
        }
        for server in before.iter().filter(|server| !silent.contains_key(*server)) {
            info!(server, "no container waits for this file server any more");
        }
        sleep(node.timings.file_server_look).await;
    }))
}
