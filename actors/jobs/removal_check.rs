//! Asks other nodes about this node's membership when it has no contact with a leader. The node may have been removed
//! while it was away. The other ends of the mesh then don't know it any more, so it can't be informed there. It
//! therefore contacts the nodes that it remembers, one after the other, at the address for joining machines.

use std::net::IpAddr;
use std::sync::Arc;

use mill_api::trust::Trust;
use mill_api::{Api, client::Address};
use mill_drivers::node_directory::Identity;
use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::Cluster;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Log, Work};
use crate::member::MemberContext;

/// Asks for as long as this node hears of no leader.
pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    let mut role = node.published.role.subscribe();
    if role.borrow().leader.is_some() || *node.published.removed.borrow() {
        return None;
    }
    let trust = node.home.keys().ok().and_then(|keys| Trust::from_pem(&keys.ca_certificate).ok());
    let Some(trust) = trust else {
        warn!("the cluster's CA can't be read: others can't be asked whether they removed this node");
        return None;
    };
    Some(Box::pin(async move {
        tokio::select! {
            () = ask(&node, &trust) => {}
            _ = role.wait_for(|role| role.leader.is_some()) => {}
        }
    }))
}

/// Returns when one of the others has said that this node was removed.
async fn ask<O>(node: &MemberContext<O>, trust: &Trust) {
    let MemberContext { identity, published, timings, settings, .. } = node;
    for round in 0_usize.. {
        sleep(timings.peer_silence).await;
        // Looked up each time: at first this node may know only the nodes that it was given when it joined, and those
        // may be gone.
        let others = others(identity, &published.known.borrow());
        let next = round.checked_rem(others.len()).and_then(|next| others.get(next));
        let Some(host) = next.map(ToString::to_string) else { continue };
        let address = Address { host, port: settings.listen.port() };
        let Ok(api) = Api::remote_without_token(address, trust) else { continue };
        let answer = timeout(timings.ask_deadline, api.member(identity.node)).await;
        if answer.is_ok_and(|answer| answer.is_ok_and(|member| member.removed)) {
            published.removed.send_replace(true);
            return;
        }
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
