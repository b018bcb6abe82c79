//! Chooses the replicas that get new connections.
//!
//! # Why
//! An unreachable machine may be back in a few seconds, and TCP bridges such a gap. Removing a replica only helps a
//! client that has another one to go to, so a service keeps its last endpoints until they are known to have exited.

mod connections;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use mill_fsm::{Alloc, Cluster, StepState};
use mill_model::outage::{Outages, Reachability};
use mill_model::{Phase, Workload};

pub use connections::ConnectionTracker;

/// Chooses replicas by their health and by the results of this node's machine probes.
#[derive(Debug, Default, Clone)]
pub struct Rotation {
    outages: Outages,
    is_healthy_only: bool,
}

/// Likelihood that a replica answers, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Healthy,
    Suspect,
    /// The leader has marked it as lost, but this node reaches its machine.
    Lost,
    Unreachable,
}

impl Rotation {
    pub const fn new(outages: Outages) -> Self {
        Self { outages, is_healthy_only: false }
    }

    /// Returns a rotation without last resorts, for showing the number of healthy replicas.
    pub const fn healthy_only(outages: Outages) -> Self {
        Self { outages, is_healthy_only: true }
    }

    /// Returns the replicas of a service that get new connections.
    pub(crate) fn replicas<'a>(
        &'a self,
        cluster: &'a Cluster,
        service: &'a Workload,
    ) -> impl Iterator<Item = &'a Arc<Alloc>> {
        let worst = self.worst_tier_in_use(cluster, service);
        cluster.allocs_of(service).filter(move |alloc| self.tier(alloc).is_some_and(|tier| tier <= worst))
    }

    /// Returns the replicas that routes and published ports lead to.
    pub(crate) fn replicas_for_clients<'a>(
        &'a self,
        cluster: &'a Cluster,
        service: &'a Workload,
    ) -> Vec<&'a Arc<Alloc>> {
        let healthy: Vec<_> = self.replicas(cluster, service).collect();
        if !healthy.is_empty() || self.is_healthy_only {
            return healthy;
        }
        cluster.allocs_of(service).filter(|alloc| self.is_last_resort(cluster, alloc)).collect()
    }

    /// Returns true if a replica with Docker's lifecycle gets traffic though its checks fail. It has none during its first seconds
    /// and during an update of a healthy service, when the ingress holds requests instead.
    fn is_last_resort(&self, cluster: &Cluster, alloc: &Alloc) -> bool {
        let step =
            cluster.active_deploy(&alloc.workload.project).and_then(|it| it.steps.get(&alloc.workload.name));
        let is_updating = step.is_some_and(|step| {
            !step.ignores_health && matches!(step.state, StepState::Rolling | StepState::RollingBack)
        });
        let has_had_time = match alloc.status.phase {
            Phase::Running => alloc.status.ailment.is_some() && !is_updating,
            phase => phase == Phase::Unhealthy,
        };
        let runnable = cluster.runnables.get(&alloc.version.hash);
        has_had_time
            && alloc.is_wanted()
            && !alloc.is_task
            && !self.has_exited(alloc)
            && runnable.is_some_and(|it| it.container().follows_docker())
    }

    fn has_exited(&self, alloc: &Alloc) -> bool {
        self.outages.get(&alloc.node).is_some_and(|outage| outage.exited.contains(&alloc.id))
    }

    /// Returns the replicas that a service address leads to. If none is healthy, those are all that run in private mode, as in
    /// Docker: the members of etcd or RabbitMQ become healthy only after they have reached each other.
    pub(crate) fn replicas_for_containers<'a>(
        &'a self,
        cluster: &'a Cluster,
        service: &'a Workload,
    ) -> Vec<&'a Arc<Alloc>> {
        let healthy: Vec<_> = self.replicas(cluster, service).collect();
        if !healthy.is_empty() || self.is_healthy_only {
            return healthy;
        }
        cluster
            .allocs_of(service)
            .filter(|alloc| {
                !alloc.is_task && self.runs_privately(alloc) || self.is_last_resort(cluster, alloc)
            })
            .collect()
    }

    /// Returns true if an alloc has an address at which its container may answer.
    pub(crate) fn runs_privately(&self, alloc: &Alloc) -> bool {
        let is_up = matches!(
            alloc.status.phase,
            Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy
        );
        alloc.address.is_some() && alloc.is_wanted() && is_up && !self.has_exited(alloc)
    }

    fn worst_tier_in_use(&self, cluster: &Cluster, service: &Workload) -> Tier {
        let tiers: Vec<Tier> = cluster.allocs_of(service).filter_map(|alloc| self.tier(alloc)).collect();
        let count = |wanted| tiers.iter().filter(|tier| **tier == wanted).count();
        // Like Envoy's panic threshold: a suspicion must not send all traffic to a minority of the replicas.
        if self.is_healthy_only || count(Tier::Suspect) > count(Tier::Healthy) {
            return Tier::Suspect;
        }
        tiers.into_iter().min().unwrap_or(Tier::Healthy)
    }

    /// Returns `None` if the replica must get no connections.
    fn tier(&self, alloc: &Alloc) -> Option<Tier> {
        let outage = self.outages.get(&alloc.node);
        if alloc.is_task || !alloc.is_wanted() || self.has_exited(alloc) {
            return None;
        }
        match (alloc.status.phase, outage.map_or(Reachability::Up, |outage| outage.machine)) {
            (Phase::Healthy, Reachability::Up) => Some(Tier::Healthy),
            (Phase::Healthy, Reachability::Suspect) => Some(Tier::Suspect),
            (Phase::Lost, Reachability::Up) => Some(Tier::Lost),
            (Phase::Healthy | Phase::Lost, _) => Some(Tier::Unreachable),
            _ => None,
        }
    }
}
