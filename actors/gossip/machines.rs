//! Sends machine probes and publishes their results.

use std::net::SocketAddr;
use std::sync::Arc;

use mill_control::leader::probed_allocs;
use mill_gossip::machine_probes::PORT;
use mill_model::outage::Reachability;
use tracing::{debug, info, warn};

use super::Gossip;

impl Gossip {
    pub(super) async fn probe_machines(&mut self) {
        let cluster = Arc::clone(&self.args.published.known.borrow());
        for (node, probe) in self.probes.step(&self.machine, |node| probed_allocs(&cluster, node)) {
            let Some(known) = cluster.nodes.get(&node) else { continue };
            if let Err(error) = self.socket.send(SocketAddr::new(known.address(), PORT), &probe).await {
                debug!(%node, %error, "failed to send a machine probe");
            }
        }
        self.args.published.node_timeout.send_replace(self.machine.node_timeout());
        self.args.published.congestion_factor.send_replace(self.machine.congestion_factor());
        self.publish_outages();
    }

    pub(super) fn publish_outages(&self) {
        let outages = self.probes.outages();
        if *self.args.published.outages.borrow() == outages {
            return;
        }
        let before = self.args.published.outages.send_replace(outages.clone());
        for (node, outage) in outages {
            if before.get(&node).is_some_and(|before| before.machine == outage.machine) {
                continue;
            }
            match outage.machine {
                Reachability::Up => info!(%node, "a node's data plane answers"),
                Reachability::Suspect => info!(%node, "a node's data plane doesn't answer"),
                Reachability::Unreachable => warn!(%node, "a node is down"),
            }
        }
    }
}
