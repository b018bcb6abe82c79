//! Decides what a node does with its persistent volumes, and what the leader asks of a cloud provider.
//!
//! [`VolumeStateMachine`] is responsible for one volume on one node, [`MirrorStateMachine`] for a node's mirrors, and
//! [`ProviderStateMachine`] for the provider. Each takes an [`Input`] and returns [`Effect`]s.
//! The caller (`actors/volumes`, `tests/sim`) passes the time and executes the operations.
//!
//! A state machine runs *activities*, such as a move or a backup. Each is a sequence of [`Operation`]s, one at a time. Activities
//! don't wait for each other, and each is retried on its own.
//!
//! # Why
//! - **This code can lose data**, so it runs in the simulation, with a crash or a partition possible between any two operations.
//! - **Nothing is stored here.** The replicated state and the stamps on disk say what is left to do, so a restart is no special case.
//! - **An activity catches up with the leader before it changes data.** A node that restarts without a leader has an old state.

mod adoption;
mod backup;
mod cleanup;
mod context;
mod disk;
mod machine;
mod mirror;
mod operation;
mod passes;
mod pause;
mod presence;
mod provider;
mod receive;
mod runner;
mod send;
mod standby;
#[cfg(test)]
mod tests;

pub use context::Context;
pub use machine::{Activity, VolumeStateMachine, volumes_of_node};
#[cfg(any(test, feature = "fakes"))]
pub use mirror::drbd_model;
pub use mirror::{MirrorOperation, MirrorStateMachine, MirrorTask, VolumeUse};
pub use operation::{
    BackupOperation, CloudOperation, ErrorKind, Operation, OperationError, OperationResult, Reply,
    StandbyTarget, StorageOperation, SyncOperation, TransferOperation, WriterOperation,
};
pub use provider::{CloudTask, ProviderStateMachine};
pub use receive::new_copy;
pub use runner::{ActivityStatus, Effect, Input, Trouble};
