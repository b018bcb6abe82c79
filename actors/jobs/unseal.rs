//! Asks the other nodes for the root key while this one is sealed.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mill_model::{NodeId, SecretBox};
use mill_rpc::v1::UnsealRequest;
use mill_rpc::v1::certificates_client::CertificatesClient;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct Unseal {
    node: Arc<MemberContext>,
    /// True once this node was found to be sealed.
    is_waiting: bool,
}

impl Unseal {
    pub(super) fn new(context: JobContext) -> Self {
        Self { node: context.node, is_waiting: false }
    }
}

impl Job for Unseal {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.node;
        if self.is_waiting {
            return sleep(node.timings.leader_round).await;
        }
        node.until_some(|| node.outside.drivers.seal.root().filter(|root| root.is_sealed()).map(drop)).await;
        warn!("this node is sealed: it waits for `mill unseal`, or for a node that is unsealed");
        self.is_waiting = true;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        if let Some(root) = self.node.outside.drivers.seal.root().filter(|root| root.is_sealed()) {
            let Some(key) = key_of_others(&self.node).await else {
                return Ok("waiting for `mill unseal`".to_owned());
            };
            root.unseal(&key)
                .map_err(|error| JobError::because("the root key of another node can't be used", &error))?;
        }
        info!("this node is unsealed");
        self.is_waiting = false;
        self.node.channels.is_unsealed.send_replace(true);
        Ok("unsealed".to_owned())
    }
}

async fn key_of_others(node: &MemberContext) -> Option<SecretBox<String>> {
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
