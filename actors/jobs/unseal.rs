//! Asks the other nodes for the root key while this one is sealed.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::Seal as _;
use mill_model::{NodeId, SecretBox};
use mill_rpc::v1::UnsealRequest;
use mill_rpc::v1::certificates_client::CertificatesClient;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{Log, Work};
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, _: Log) -> Option<Work> {
    let root = node.outside.drivers().seal().root().filter(|root| root.is_sealed())?;
    Some(Box::pin(async move {
        warn!("this node is sealed: it waits for `mill unseal`, or for a node that is unsealed");
        while root.is_sealed() {
            match key_of_others(&node).await.map(|key| root.unseal(&key)) {
                Some(Ok(())) => break,
                Some(Err(error)) => {
                    warn!(error = error_chain(&error), "the root key of another node can't be used");
                }
                None => {}
            }
            sleep(node.timings.leader_round).await;
        }
        info!("this node is unsealed");
        node.channels.is_unsealed.send_replace(true);
    }))
}

async fn key_of_others<O: NodeDrivers>(node: &MemberContext<O>) -> Option<SecretBox<String>> {
    let ask = async |other: NodeId| {
        let mut client = CertificatesClient::new(node.peers.to(other).ok()?);
        let answer = timeout(node.timings.ask_deadline, client.unseal(UnsealRequest {})).await.ok()?.ok()?;
        Some(SecretBox::new(answer.into_inner().root_key))
    };
    let others: Vec<NodeId> =
        node.published.known.borrow().nodes.keys().copied().filter(|id| *id != node.identity.node).collect();
    let mut answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();
    loop {
        if let Some(key) = answers.next().await? {
            return Some(key);
        }
    }
}
