//! Ends lost replicas of stop-first services where that is safe, so that they are replaced like any replica that has ended.
//!
//! A lost replica may still run on a node that is only cut off. It is abandoned if its lease has expired, if its service runs
//! several replicas that nothing tells apart, or if it only waited for sidecars that have ended. All others wait for their node.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::level::LEASES;
use mill_fsm::{Alloc, Cluster, Command};
use mill_model::spec::UpdateOrder;
use mill_model::template::Part;
use mill_model::{AllocId, Phase, ServiceSpec};

use super::losses::{ended, lost};
use super::sidecars::{Sidecars, stops_first};
use super::{Decision, DownNodes, LeaderInput, stored_target};
use crate::leases::{has_data, holds_lease};
use crate::service_of;

/// One leader's record of how long it has seen each replica as lost.
///
/// The time in the state won't do: it is that of the proposal, and a node can renew a lease until the commit.
#[derive(Debug, Default, Clone)]
pub struct LostReplicas {
    /// By the alloc and the revision of its status, which changes if the node reports in between.
    since: BTreeMap<(AllocId, u64), Duration>,
}

impl LostReplicas {
    /// Adds its commands to a decision. `uptime` is a monotonic time that was read after the state. The nodes `without_session` can't
    /// report that a lease has expired.
    pub fn advance(
        &mut self,
        facts: &LeaderInput<'_>,
        without_session: &DownNodes,
        uptime: Duration,
        decision: &mut Decision,
    ) {
        let cluster = facts.cluster;
        let known = std::mem::take(&mut self.since);
        let nodes = &(facts.down | without_session) | &replaceable_without_runtime(facts);
        for alloc in nodes.iter().flat_map(|node| cluster.allocs_on(*node)) {
            let status = match alloc.status.phase {
                Phase::Lost if is_given_up_when_lost(cluster, alloc) => {
                    let key = (alloc.id.clone(), alloc.status.revision);
                    let since = known.get(&key).copied().unwrap_or(uptime);
                    self.since.insert(key, since);
                    let left = facts.timings.lost_replica_grace.saturating_sub(uptime.saturating_sub(since));
                    if !left.is_zero() {
                        decision.wake_at(facts.now.after(left));
                        continue;
                    }
                    // A report of the node that comes first has this revision or a later one, and so wins.
                    ended(facts, alloc)
                }
                Phase::Lost | Phase::Completed => continue,
                _ if alloc.is_live() && holds_lease(cluster, alloc) => lost(facts, alloc),
                _ => continue,
            };
            decision.commands.push(Command::ReportAllocs { node: alloc.node, statuses: vec![status] });
        }
    }
}

/// Returns the nodes that can neither see the end of a lease's holder nor start it again, if another node can.
fn replaceable_without_runtime(facts: &LeaderInput<'_>) -> DownNodes {
    let has_trouble =
        |node| [facts.down, facts.unreached, facts.without_runtime].iter().any(|nodes| nodes.contains(node));
    let has_other = facts.cluster.nodes.iter().any(|(id, node)| node.takes_work() && !has_trouble(id));
    if has_other { facts.without_runtime.clone() } else { DownNodes::new() }
}

/// Returns true if the leader ends a stop-first replica that stays lost.
pub fn is_given_up_when_lost(cluster: &Cluster, alloc: &Alloc) -> bool {
    let Some(spec) = service_of(cluster, alloc) else { return false };
    let replicas = stored_target(cluster, &alloc.workload).map_or(0, |target| target.replicas);
    spec.container.options.lease
        || is_interchangeable(cluster, spec, replicas) && Sidecars::of(cluster, &alloc.workload).is_empty()
        || !stops_first(cluster, &alloc.workload)
            && Sidecars::of(cluster, &alloc.workload).have_released(alloc)
}

/// Returns true if one more replica of a stop-first service does no harm: several run anyway, and none has data or knows its index.
pub(super) fn is_interchangeable(cluster: &Cluster, spec: &ServiceSpec, replicas: u32) -> bool {
    let container = &spec.container;
    cluster.level >= LEASES
        && spec.update.order == UpdateOrder::StopFirst
        && replicas > 1
        && !spec.per_node
        && container.network_owner().is_none()
        && !has_data(container)
        && !container.templates().any(|template| template.parts.contains(&Part::AllocIndex))
}
