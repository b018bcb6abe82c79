//! Finds the provider's server of each node, whenever a node joins or changes. It runs where this node leads.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mill_control::leader::disks::match_servers;
use mill_fsm::Cluster;
use mill_fsm::cloud::CloudCommand;
use mill_model::NodeId;
use mill_model::cloud::SERVER_LABEL;
use tokio::time::timeout;

use crate::credentials::account;
use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

pub(super) struct ServerMatching {
    context: JobContext,
    /// The inputs of the last run, and the time for which its result holds if they don't change.
    last: Option<(Inputs, Duration)>,
}

#[derive(PartialEq)]
struct Inputs {
    nodes: Vec<(NodeId, IpAddr, Option<String>)>,
    token: Option<Arc<[u8]>>,
}

impl Inputs {
    fn of(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes.values().map(|node| {
            (
                node.facts.id,
                node.facts.advertise,
                node.labels.get(SERVER_LABEL).map(|it| it.as_str().to_owned()),
            )
        });
        Self { nodes: nodes.collect(), token: cluster.provider.as_ref().map(|it| Arc::clone(&it.sealed)) }
    }
}

impl ServerMatching {
    pub(super) const fn new(context: JobContext) -> Self {
        Self { context, last: None }
    }
}

impl Job for ServerMatching {
    type Work = Arc<Cluster>;

    async fn next(&mut self) -> Arc<Cluster> {
        let node = &self.context.node;
        if let Some((inputs, pause)) = self.last.take() {
            tokio::select! {
                _ = timeout(pause, node.until(|cluster| Inputs::of(cluster) != inputs)) => {}
                () = node.until_deposed() => {}
            }
        }
        node.until_some(|| {
            Some(node.cluster()).filter(|cluster| cluster.provider.is_some() && node.is_leading())
        })
        .await
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        let JobContext { node, log } = &self.context;
        let drivers = &node.outside.drivers;
        // The provider limits requests, but a corrected token is tried at once.
        self.last = Some((Inputs::of(&cluster), node.timings.provider_pause_max));
        let failed = |error: &dyn std::error::Error| {
            JobError::because("the provider's servers can't be listed", error)
        };
        let account = account(&cluster, &*drivers.seal).map_err(|error| failed(&error))?;
        let listed = drivers.cloud.servers(&account).await.map_err(|error| failed(&error))?;
        let servers = match_servers(&cluster, &listed);
        let matched = servers.len();
        if cluster.provider.as_ref().is_some_and(|provider| provider.servers != servers) {
            log.propose(CloudCommand::SetServers(servers).into()).await?;
        }
        let pause = if matched == cluster.nodes.len() { Duration::MAX } else { node.timings.servers_look };
        self.last = Some((Inputs::of(&cluster), pause));
        Ok(format!("{matched} of {} nodes are servers", cluster.nodes.len()))
    }
}
