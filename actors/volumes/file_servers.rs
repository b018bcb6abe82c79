//! Asks the NFS servers of this node's containers whether they answer, for `mill status`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::future::join_all;
use mill_drivers_storage::volumes::{EphemeralVolumes, VolumeError};
use mill_drivers_system::error_chain;
use mill_model::Timings;
use mill_model::volume::file_server;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::info;

use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct FileServers {
    node: Arc<MemberContext>,
    due: Instant,
}

impl FileServers {
    pub(super) fn new(context: JobContext) -> Self {
        Self { node: context.node, due: Instant::now() }
    }
}

impl Job for FileServers {
    type Work = BTreeSet<String>;

    async fn next(&mut self) -> BTreeSet<String> {
        let node = &self.node;
        sleep_until(self.due).await;
        let is_due = |servers: &BTreeSet<String>| {
            !servers.is_empty() || !node.channels.silent_servers.borrow().is_empty()
        };
        node.until_some(|| Some(servers_in_use(node)).filter(is_due)).await
    }

    async fn run(&mut self, servers: BTreeSet<String>) -> JobResult {
        let node = &self.node;
        let ask = async |server: &String| {
            let error = ping(&*node.outside.drivers.scratch, server, &node.timings).await.err()?;
            Some((server.clone(), error_chain(&error)))
        };
        let silent: BTreeMap<String, String> =
            join_all(servers.iter().map(ask)).await.into_iter().flatten().collect();
        self.due = Instant::now() + node.timings.file_server_look;
        let before = node.channels.silent_servers.send_replace(silent.keys().cloned().collect());
        for server in before.iter().filter(|server| !silent.contains_key(*server)) {
            info!(server, "no container waits for this file server any more");
        }
        if silent.is_empty() {
            return Ok(format!("file servers that answer: {}", servers.len()));
        }
        Err(JobError::new(silent.into_values().collect::<Vec<_>>().join("; ")))
    }
}

/// Asks a file server whether it answers.
pub(crate) async fn ping(
    scratch: &dyn EphemeralVolumes,
    server: &str,
    timings: &Timings,
) -> Result<(), VolumeError> {
    let silent = || VolumeError::ServerAway {
        server: server.to_owned(),
        source: Arc::new(io::ErrorKind::TimedOut.into()),
    };
    timeout(timings.file_server_look, scratch.ping(server)).await.unwrap_or_else(|_| Err(silent()))
}

fn servers_in_use(node: &MemberContext) -> BTreeSet<String> {
    let cluster = node.cluster();
    let live = cluster.allocs_on(node.identity.node).filter(|alloc| alloc.is_live());
    let containers = live.filter_map(|alloc| Some(cluster.runnables.get(&alloc.version.hash)?.container()));
    containers.flat_map(|it| it.exports()).map(|it| file_server(it).to_owned()).collect()
}
