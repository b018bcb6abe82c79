//! The replicated cluster: one state, changed by commands, the same on every node.
//!
//! [`Cluster::apply`] takes the bytes of one log entry and changes the state or rejects the command; nothing
//! else changes it. There is no clock (time comes stamped in the entry), no randomness (ids come in the
//! command), no hash map (order must be equal everywhere), no I/O.
//!
//! # Why
//! - State is held in persistent maps (`imbl`): publishing a copy after each batch shares everything.
//! - A command that can't be carried out is [`Rejected`] by every node alike and leaves no trace; a command
//!   that would break an invariant too, so that one bad entry can't crash all nodes for ever.
//! - An entry above this binary's [`level`] halts applying ([`Halt`]): a replicated machine must not skip.

pub mod access;
mod adoption;
pub mod alloc;
pub mod anonymous;
pub mod backup;
pub mod backup_watch;
pub mod cloud;
pub mod cluster;
pub mod command;
pub mod data_origin;
pub mod deletion;
pub mod deploy;
mod directory;
pub mod domain;
pub mod epoch;
pub mod event;
pub mod idempotency;
pub mod image;
pub mod image_update;
pub mod keys;
pub mod layer;
pub mod level;
pub mod mirror;
pub mod node;
pub mod notify;
pub mod presence;
pub mod project;
pub mod project_change;
pub mod purge;
pub mod quota;
pub mod rebalance;
pub mod recovery;
pub mod registry_copy;
pub mod rehearsal;
pub mod rejected;
pub mod renewal;
pub mod retained_secret;
mod route;
pub mod secret;
pub mod shipping;
pub mod snapshot;
pub mod spawn;
pub mod standby;
pub mod storage;
pub mod timeline;
pub mod transfer;
pub mod trial;
pub mod visibility;
pub mod volume;
pub mod volume_kind;
pub mod zone;

mod apply;
pub mod certificate;
mod image_copies;
mod index;
mod invariants;
mod network_groups;
mod wire;

pub use access::{AuditRecord, Author, RegistryLogin, RetiringCa, Token};
pub use alloc::{Alloc, StopReason, Version};
pub use cluster::{Cluster, Runnable};
pub use command::{ApplyResult, Command, CommandOutput, DataCommand, Entry, NewToken};
pub use deploy::{Change, Deploy, DeployKind, Obstacle, Outcome, Step, StepReason, StepState, Target};
pub use event::{Event, EventKind};
pub use idempotency::{IdempotencyKey, IdempotencyRecord};
pub use invariants::InvariantViolation;
pub use keys::{CaRotation, KeyRotation, ResealedValues, SealedClusterKey, SharedKeys};
pub use node::{Admission, Node};
pub use project::{DeployRecord, Project, Service, Task};
pub use project_change::{NewDeploy, ProjectChange};
pub use rebalance::{MovingReplica, Rebalance, RebalanceEnd};
pub use rejected::{DataRefusal, Halt, NetworkRefusal, Rejected};
pub use secret::{Secret, SecretUser, SecretVersion};
pub use spawn::{NO_DEPLOY, Spawn};
pub use wire::hash::{service_hash, task_hash};
pub use wire::request_of;

#[cfg(test)]
mod tests;
