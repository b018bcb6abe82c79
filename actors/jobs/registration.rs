//! Writes this node's facts when the state has others: a new version, another size, another address, other devices.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Cluster, Command};

use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

/// Pause after the state has refused the facts. Each attempt adds an entry to the log, and only an operator can remove the cause.
const REJECTED_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Registration(pub(super) JobContext);

impl Job for Registration {
    type Work = ();

    async fn next(&mut self) {
        until_outdated(&self.0.node).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        match log.write(Command::RegisterNode(node.facts(&node.cluster()))).await {
            Ok(_) => Ok("registered this node".to_owned()),
            Err(error) if error.is_rejection() => Err(JobError::from(error).retry_after(REJECTED_PAUSE)),
            Err(error) => Err(error.into()),
        }
    }
}

/// Waits until the replicated facts differ from the node's own.
async fn until_outdated(node: &MemberContext) {
    let is_outdated = |cluster: &Arc<Cluster>| {
        let known = cluster.nodes.get(&node.identity.node);
        known.is_some_and(|known| !known.is_member || known.facts != node.facts(cluster))
    };
    let devices = &*node.outside.drivers.devices;
    let mut mesh_keys = node.channels.mesh_keys.subscribe();
    loop {
        let known = devices.list();
        tokio::select! {
            biased;
            () = node.until(is_outdated) => return,
            () = devices.changed(&known) => {}
            _ = mesh_keys.changed() => {}
        }
    }
}
