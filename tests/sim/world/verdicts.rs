//! Compares the verdict on the failure of a node or a zone with the services that serve after its power is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_control::leader::DownNodes;
use mill_control::leader::availability::{Layout, Obstacle};
use mill_fsm::Cluster;
use mill_model::{LabelValue, NodeId, Phase, Workload};

use super::{SimResult, World, broken};

/// The node timeout and the wait for a cloud volume. That wait takes twice as long while the leader's clock, which was set back,
/// runs at half speed.
const FAILOVER_WITHIN: Duration = Duration::from_secs(100);

/// The services that are meant to run, each with its obstacles.
pub(super) type Prediction = BTreeMap<Workload, Vec<Obstacle>>;

impl World {
    /// Returns the zone of the current machine, if the others have a quorum without it. Otherwise nothing fails over.
    pub(super) fn expendable_zone(&self) -> Option<(LabelValue, BTreeSet<NodeId>)> {
        let (_, cluster) = self.truth.as_ref()?;
        let zone = self.zone_of(self.here.id).filter(|_| cluster.zones().len() > 1)?;
        let nodes = cluster.nodes_in(&zone);
        let voters = self.here.daemon.as_ref()?.raft.voters();
        let left = voters.iter().filter(|voter| !nodes.contains(voter)).count();
        (left > voters.len() / 2).then_some((zone, nodes))
    }

    /// Returns the verdict on the loss of a zone, or else on the failure of the current machine.
    pub(super) fn predict_failure(&self, zone: Option<&LabelValue>) -> Prediction {
        let (Some((_, cluster)), Some(daemon)) = (&self.truth, &self.here.daemon) else {
            return Prediction::new();
        };
        let none = DownNodes::new();
        let layout = Layout::new(cluster, &none);
        let owners = layout.services().filter(|(_, spec)| spec.container.network_owner().is_none());
        let mut prediction: Prediction = owners
            .map(|(project, spec)| (Workload { project: project.clone(), name: spec.name.clone() }, vec![]))
            .collect();
        let voters = daemon.raft.voters().into_iter().collect();
        for loss in layout.zone_losses(&voters) {
            if zone.is_some() && loss.zone.as_ref() == zone {
                prediction.entry(loss.workload).or_default().push(loss.obstacle);
            }
        }
        for loss in layout.losses(&voters) {
            if zone.is_none() && loss.node == Some(self.here.id) {
                prediction.entry(loss.workload).or_default().push(loss.obstacle);
            } else if loss.node.is_none() {
                prediction.remove(&loss.workload);
            }
        }
        // The first may run again, but without its files. The simulated provider never loses a volume.
        let is_open = |it: &Obstacle| matches!(it, Obstacle::SetUp { .. } | Obstacle::CloudVolume(_));
        prediction.retain(|_, obstacles| !obstacles.iter().any(is_open));
        prediction
    }

    /// Names a promised service whose failover may still come.
    pub(super) fn awaited_failover(&self, cluster: &Cluster, prediction: &Prediction) -> Option<String> {
        let since = self.calmness.gone.iter().find_map(|node| self.machine(*node)?.dead_since)?;
        let mut promised = prediction.iter().filter(|(_, obstacles)| obstacles.is_empty());
        let (workload, _) = promised.find(|(workload, _)| !self.is_served(cluster, workload))?;
        (self.now.since(since) < FAILOVER_WITHIN).then(|| format!("{workload} hasn't failed over"))
    }

    fn is_served(&self, cluster: &Cluster, workload: &Workload) -> bool {
        cluster.allocs_of(workload).any(|alloc| {
            let name = (alloc.id.clone(), alloc.status.incarnation);
            let container = self.machine(alloc.node).and_then(|it| it.runtime.containers.get(&name));
            alloc.status.phase == Phase::Healthy && container.is_some_and(|it| it.is_running())
        })
    }

    /// Checks both directions: a promised service serves, and no other one does.
    pub(super) fn judge_prediction(&mut self, prediction: &Prediction) -> SimResult {
        let Some((_, cluster)) = &self.truth else { return Ok(()) };
        for (workload, obstacles) in prediction {
            let serves = self.is_served(cluster, workload);
            if serves != obstacles.is_empty() {
                return broken(format!("{workload} serves: {serves}, but the verdict was {obstacles:?}"));
            }
            if serves {
                self.tally.foreseen_survivals += 1;
            } else {
                self.tally.foreseen_stops += 1;
            }
        }
        Ok(())
    }
}
