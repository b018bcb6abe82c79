//! Receives machine probes and sends the replies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mill_drivers_network::net::Net;
use mill_gossip::{DATAGRAM_BYTES_MAX, machine_probes};
use mill_model::ContainerName;
use tokio::time::Instant;
use tracing::debug;

use super::ProbeTable;

/// Time for which one listing of the containers answers the probes of all nodes.
const LISTING_CACHED: Duration = Duration::from_millis(200);

/// Answers machine probes, with the drivers that it was created with.
#[derive(Clone)]
pub struct ProbeServer(Arc<Serve>);

type Serve = dyn Fn(ProbeTable) -> BoxFuture<'static, io::Result<()>> + Send + Sync;

impl ProbeServer {
    /// `list` returns the running containers below a parent cgroup, or `None` if it can't tell.
    pub fn new(
        net: Arc<dyn Net>,
        list: impl Fn(&str) -> Option<BTreeSet<ContainerName>> + Clone + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |table| serve(net.clone(), list.clone(), table).boxed()))
    }

    /// Answers until the socket fails. Returns at once if the table has no address.
    pub(super) fn serve(&self, table: ProbeTable) -> BoxFuture<'static, io::Result<()>> {
        (self.0)(table)
    }
}

impl fmt::Debug for ProbeServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeServer")
    }
}

async fn serve(
    net: Arc<dyn Net>,
    list: impl Fn(&str) -> Option<BTreeSet<ContainerName>>,
    table: ProbeTable,
) -> io::Result<()> {
    let Some(listen) = table.listen else { return Ok(()) };
    let socket = net.datagrams(listen).await.map_err(io::Error::other)?;
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let mut running = None;
    let mut stale_at = Instant::now();
    loop {
        let (length, from) = socket.receive(&mut buffer).await?;
        if !listen.admits(from.ip()) {
            continue;
        }
        if Instant::now() >= stale_at {
            running =
                list(&table.cgroup_parent).map(|names| names.into_iter().map(|name| name.alloc).collect());
            stale_at = Instant::now() + LISTING_CACHED;
        }
        let probe = buffer.get(..length).unwrap_or_default();
        if let Some(reply) = machine_probes::reply(probe, table.node, running.as_ref())
            && let Err(error) = socket.send(from, &reply).await
        {
            debug!(%from, %error, "failed to answer a machine probe");
        }
    }
}
