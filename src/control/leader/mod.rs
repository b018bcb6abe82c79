//! Decides the leader's next commands from the replicated state, the health of the nodes and the time.
//!
//! The leader calls [`decide`] with a [`LeaderInput`] after each change of the state, and at [`Decision::wake`]. It proposes the
//! commands of the [`Decision`], and decides again once they are answered ([`DecisionTurn`]). `phases.rs` lists the steps of a
//! decision, with the reasons for their order.
//!
//! # Why
//! [`decide`] keeps no state of its own. A new or restarted leader therefore continues where the last one stopped, and a rejected
//! command needs no recovery: the next decision starts from the state as it is.

mod affinity;
pub mod availability;
mod copy_sites;
mod deletions;
mod departures;
mod dependencies;
mod deploys;
pub mod disks;
mod disposable;
mod explain;
mod fetches;
mod forecast;
mod handover;
mod image_sites;
mod losses;
mod lost_replicas;
mod mirror_room;
pub mod mirrors;
pub mod monitoring;
mod node_views;
mod order;
mod per_node;
mod phases;
mod placement;
mod previews;
mod readiness;
mod rebalance;
pub mod reboots;
mod rehearsals;
mod replacement_rate;
mod replica_counts;
mod retention;
mod rollbacks;
mod rollouts;
mod schedules;
pub mod session;
mod shutdowns;
mod sidecar_rollout;
mod sidecars;
mod spawns;
pub mod standbys;
mod targets;
pub mod transfers;
mod trials;
mod turn;
mod volume_sites;
mod volume_users;

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::mirror::MirrorCommand;
use mill_fsm::{Cluster, Command, DataCommand};
use mill_model::outage::Outages;
use mill_model::{NodeId, ProjectName, Timestamp, Timings};

pub use affinity::left_behind;
pub use dependencies::awaited;
pub use explain::explain;
pub use fetches::ahead;
pub use forecast::{Forecast, forecast, in_order};
pub use losses::probed_allocs;
pub use lost_replicas::{LostReplicas, is_given_up_when_lost};
pub use mirror_room::MirrorRoom;
pub use node_views::meets_constraints;
pub use phases::{decide, with_losses};
pub use placement::{DownNodes, coming_spec};
pub use rebalance::moves;
pub use rollouts::awaits_lost_replicas;
pub use schedules::{last_runs, next_run};
pub use spawns::explain_spawn;
use targets::stored_target;
pub use targets::{desired_target, replicas_of};
pub use turn::DecisionTurn;
pub use volume_users::{excluded_replica_volume, undeployed_veto};

use crate::prefetch::{PrefetchPlan, PrefetchTracker};

#[derive(Debug, Default, Clone, PartialEq)]
pub struct Decision {
    /// To be proposed, in this order.
    pub commands: Vec<Command>,
    /// Images that each node must fetch from now on.
    pub fetches: BTreeMap<NodeId, PrefetchPlan>,
    /// Time of the next decision even if nothing changed.
    pub wake: Option<Timestamp>,
}

impl Decision {
    fn begins_transfer_of(&self, project: &ProjectName) -> bool {
        self.commands.iter().any(
            |command| matches!(command, Command::Data(DataCommand::BeginTransfer(it)) if it.project == *project),
        )
    }

    fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns true if the nodes will have less free CPU or memory than the state shows.
    fn takes_resources(&self) -> bool {
        self.commands.iter().any(|command| {
            matches!(
                command,
                Command::PlaceAllocs(_)
                    | Command::Data(DataCommand::Mirror(
                        MirrorCommand::Create { .. } | MirrorCommand::Plan(..)
                    ))
            )
        })
    }
}

/// Input of a leader's decision.
pub struct LeaderInput<'a> {
    pub cluster: &'a Cluster,
    /// Nodes whose daemon is down. Their containers may still run: see `outages`.
    pub down: &'a DownNodes,
    pub outages: &'a Outages,
    /// Nodes that are up, but can't carry out orders: the leader doesn't reach them, or their container runtime is silent. They
    /// get nothing, and what hasn't begun there goes elsewhere.
    pub unreached: &'a DownNodes,
    /// Nodes whose container runtime or daemon has been silent for long. Their replicas are replaced elsewhere.
    pub without_runtime: &'a DownNodes,
    /// The age of each node's session; zero without one. A node that isn't listed counts as connected for long.
    pub session_ages: &'a BTreeMap<NodeId, Duration>,
    /// Fetches that the nodes were ordered to do, and their reports.
    pub fetching: &'a PrefetchTracker,
    /// The leader's wall clock, at least the state's time.
    pub now: Timestamp,
    pub timings: &'a Timings,
}

#[cfg(test)]
pub(crate) mod tests;
