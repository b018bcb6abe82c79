//! Chooses the nodes for replicas, and the order in which an update replaces replicas.
//!
//! Both questions are small problems of plain data, so that neither depends on the replicated state. `src/control`
//! builds them and turns the answers into commands.

mod affinity;
mod filter;
pub mod node_mismatch;
pub mod place;
pub mod rebalance;
mod request;
pub mod rollout;

pub use affinity::{Member, Presence, Residents, Rival, max_per_node};
pub use filter::{NodeAttributes, excluded};
pub use node_mismatch::{NodeMismatch, NodeUnavailable, Unplaceable};
pub use place::CandidateNodes;
pub use rebalance::{Balancer, MovableService, ReplicaMove};
pub use request::{NodeView, Request, VolumeSite};
pub use rollout::{Action, Health, Replica, ReplicaFailure, Rollout, RolloutStatus};
