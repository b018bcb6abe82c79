//! Chooses the nodes for replicas, and the order in which an update replaces replicas.
//!
//! Both questions are small problems of plain data, so that neither depends on the replicated state. `src/control`
//! builds them and turns the answers into commands.

pub mod node_mismatch;
pub mod place;
pub mod rebalance;
pub mod rollout;

pub use node_mismatch::{NodeMismatch, NodeUnavailable, Unplaceable};
pub use place::{CandidateNodes, NodeView, Request, VolumeSite, excluded};
pub use rebalance::{Balancer, MovableService, ReplicaMove};
pub use rollout::{Action, Health, Replica, ReplicaFailure, Rollout, RolloutStatus};
