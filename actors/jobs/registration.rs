//! Writes this node's facts when the state has others: a new version, another size, another address, other devices.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::{Cluster, Command};

use crate::clones::running_at;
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
        refuse_to_displace(node).await?;
        match log.write(Command::RegisterNode(node.facts(&node.cluster()))).await {
            Ok(_) => Ok("registered this node".to_owned()),
            Err(error) if error.is_rejection() => Err(JobError::from(error).retry_after(REJECTED_PAUSE)),
            Err(error) => Err(error.into()),
        }
    }
}

/// A machine that returns after its snapshot has taken its place elsewhere is the clone now.
async fn refuse_to_displace(node: &MemberContext) -> Result<(), JobError> {
    let MemberContext { identity, home, settings, channels, .. } = node;
    let registered = node.cluster().nodes.get(&identity.node).map(|known| known.facts.advertise);
    let Some(address) = registered.filter(|address| *address != identity.advertise) else { return Ok(()) };
    let since = running_at(home, identity, address, settings.listen.port()).await;
    if since.is_none_or(|since| since == *channels.running_since.borrow()) {
        return Ok(());
    }

    home.mark_as_clone(address).map_err(|error| JobError::because("a clone can't be marked", &error))?;
    channels.is_clone.send_replace(true);
    Err(JobError::new(format_args!("another machine runs as this node at {address}")))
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
