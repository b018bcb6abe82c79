//! Tries the containers' paths and compares the node's routes with the cluster's networks, and records what is wrong.

use std::sync::Arc;
use std::time::Duration;

use mill_api::doctor::Level;
use mill_api::status::Alarm;
use mill_control::networks::overlapping_routes;
use mill_model::mesh::INTERFACE;
use mill_views::warnings::Warning;
use tokio::sync::watch;
use tokio::time::sleep;

use super::container_paths::{self, Origins};
use super::observer::Observer;
use crate::kit::{Job, JobResult};

/// Longest pause. The kernel reports no change of a provider's firewall, or of legacy iptables.
const INTERVAL: Duration = Duration::from_secs(50);

/// Shortest pause. It leaves time for the repair after a change, and bounds the probes during a large deploy.
const SETTLE: Duration = Duration::from_secs(5);

/// A VPN can bring hundreds of routes, and one remedy covers them all.
const OVERLAPS_MAX: usize = 5;

pub(super) struct NetworkCheck {
    observer: Arc<Observer>,
    changes: watch::Receiver<()>,
    /// True if the last run found a blocked path. A single failure may be that of a container that was stopping.
    was_blocked: bool,
}

impl NetworkCheck {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        let mut changes = observer.backend.network_changes();
        changes.mark_changed();
        Self { observer, changes, was_blocked: false }
    }
}

impl Job for NetworkCheck {
    type Work = ();

    async fn next(&mut self) {
        if !self.was_blocked {
            tokio::select! {
                Ok(()) = self.changes.changed() => {}
                () = sleep(INTERVAL) => {}
            }
        }
        sleep(SETTLE).await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let observer = &self.observer;
        let cluster = observer.cluster();
        let node = observer.node_name();
        let mut warnings = vec![];

        let paths = container_paths::finding(observer, &cluster, Origins::WithoutNetAdmin).await;
        let blocked = paths.filter(|finding| finding.level != Level::Ok);
        if let Some(finding) = &blocked
            && self.was_blocked
        {
            warnings.push(Warning::new(
                Alarm::ContainerPaths,
                &node,
                format!(": on {node}, {}", finding.what),
            ));
        }
        self.was_blocked = blocked.is_some();

        // No probe crosses the mesh to a port of this node, as traffic to its containers in mapped mode does.
        if let Some(peer) =
            cluster.nodes.values().filter(|other| other.facts.name != node).find_map(|other| other.mesh)
            && observer.backend.input_rules().await.is_some_and(|rules| !rules.names_mesh(peer))
        {
            let detail = format!(": the firewall of {node} has no rule for {INTERFACE}");
            warnings.push(Warning::new(Alarm::ContainerPaths, &format!("{node} {INTERFACE}"), detail));
        }

        let routes = observer.backend.routed_networks().await;
        for (route, used) in overlapping_routes(&cluster, &routes).take(OVERLAPS_MAX) {
            let detail = format!(": {node} has a route to {route}, and the cluster uses {used}");
            warnings.push(Warning::new(Alarm::NetworkOverlap, &format!("{node} {route}"), detail));
        }

        let summary = format!("problems: {}", warnings.len());
        observer.records.network.send_replace(warnings);
        Ok(summary)
    }
}
