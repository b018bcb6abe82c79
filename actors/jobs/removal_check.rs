//! Asks other nodes about this node's membership when it has no contact with a leader. The node may have been removed
//! while it was away. The other ends of the mesh then don't know it any more, so it can't be informed there. It
//! therefore contacts the nodes that it remembers, one after the other, at the address for joining machines.

use std::net::IpAddr;
use std::sync::Arc;

use mill_api::trust::Trust;
use mill_api::{Api, client::Address};
use mill_drivers_pki::identity::Identity;
use mill_fsm::Cluster;
use tokio::time::timeout;

use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct RemovalCheck {
    node: Arc<MemberContext>,
    /// The number of nodes that were asked so far.
    asked: usize,
}

impl RemovalCheck {
    pub(super) fn new(context: JobContext) -> Self {
        Self { node: context.node, asked: 0 }
    }
}

impl Job for RemovalCheck {
    /// The node to ask.
    type Work = IpAddr;

    async fn next(&mut self) -> IpAddr {
        let MemberContext { identity, published, timings, .. } = &*self.node;
        let mut role = published.role.subscribe();
        loop {
            drop(role.wait_for(|role| role.leader.is_none()).await);
            let has_leader =
                timeout(timings.peer_silence, role.wait_for(|role| role.leader.is_some())).await.is_ok();
            if has_leader || *published.removed.borrow() {
                continue;
            }
            // Looked up each time: at first this node may know only the nodes that it was given when it joined, and those
            // may be gone.
            let others = others(identity, &published.known.borrow());
            if let Some(next) = self.asked.checked_rem(others.len()).and_then(|next| others.get(next)) {
                self.asked += 1;
                return *next;
            }
        }
    }

    async fn run(&mut self, host: IpAddr) -> JobResult {
        let MemberContext { identity, published, timings, settings, home, .. } = &*self.node;
        let unreadable =
            |error: &dyn std::error::Error| JobError::because("the cluster's CA can't be read", error);
        let keys = home.keys().map_err(|error| unreadable(&error))?;
        let trust = Trust::from_pem(&keys.ca_certificate).map_err(|error| unreadable(&error))?;
        let address = Address::new(host.to_string(), settings.listen.port());
        let api = Api::remote_without_token(address, &trust).map_err(|error| unreadable(&error))?;
        // Silence is no failure. A pause would only delay the question to the next node.
        let Ok(Ok(member)) = timeout(timings.ask_deadline, api.member(identity.node)).await else {
            return Ok(format!("{host} didn't answer"));
        };
        if !member.removed {
            return Ok("this node is still a member".to_owned());
        }
        published.removed.send_replace(true);
        Ok("this node was removed".to_owned())
    }
}

/// Returns the addresses of the other nodes, from the state or from the list that this node received when it was
/// admitted.
fn others(identity: &Identity, cluster: &Cluster) -> Vec<IpAddr> {
    let others = cluster.nodes.values().filter(|node| node.facts.id != identity.node);
    match cluster.is_bootstrapped() {
        true => others.map(|node| node.facts.advertise).collect(),
        false => identity.peers.iter().map(|peer| peer.endpoint).collect(),
    }
}
