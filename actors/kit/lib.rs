//! Provides the base of every actor in Mill: supervision, timers, questions with a deadline, and the view of an actor
//! tree for `mill actors`, the console, the metrics and the tests.
//!
//! # Terms
//!
//! An *actor* implements [`Actor`]. Each of its *runs* begins with `start`, and ends with a crash, a stop or a manual
//! restart. Its *supervisor* is a task that starts the next run. Its [`Address`] is valid for all runs.
//!
//! # Why
//!
//! ractor executes the runs: mailbox, loop, stop and kill. Mill needs three things that ractor does differently, so
//! the kit does them:
//!
//! - **Supervision is not a message.** ractor reports a child's end through the parent's mailbox, so a busy parent
//!   restarts no child. A supervisor here depends on no other task. Actors are not linked in ractor's sense either: a
//!   link sends the ended actor's state to its parent, where it stays open (sockets, locks) until the parent handles
//!   it. Here the state, tasks, timers and children of a run are gone before the next run begins.
//! - **Mailboxes are unbounded.** The address counts the waiting messages, so that [`Address::try_tell`] and
//!   [`Address::ask`] refuse a full mailbox. [`Address::tell`] is for messages that must not be lost.
//! - **Handles go stale.** An [`Address`] doesn't, neither when its actor restarts nor when the actor's parent does.
//!
//! # When a run ends
//!
//! A crash (an error, or a panic, of `start` or `handle`) kills the actor's children and tasks, and drops its state
//! and the waiting messages. The actor starts again after `Timings::actor_delay`, which grows with each crash in a row.
//! More than `limits::ACTOR_CRASHES_MAX` crashes, each within `Timings::actor_forgiven_after` of the one before, crash
//! the parent, because the arguments that it passed down may be wrong. At the root, the tree has [`TreeEnd`].

mod actor;
mod address;
mod any_actor;
mod context;
mod introspect;
mod job;
mod mailbox;
mod ractor_adapter;
mod run;
mod stats;
mod supervisor;
mod tasks;
#[cfg(test)]
mod tests;
mod tree;
mod tree_node;

pub use actor::{Actor, Crash, Message};
pub use address::{ActorUnavailable, Address, AskError, Reply, TryTellError};
pub use context::{ActorContext, ChildError};
pub use introspect::{ActorInfo, Introspect, RestartError};
pub use job::{Job, JobError, JobResult};
pub use stats::{Busy, LastError, LifecycleState};
pub use supervisor::Restart;
pub use tasks::{TaskHandle, TaskPanicked, TimerHandle};
pub use tree::{ActorTree, StartError, StopError, TreeEnd};
pub use tree_node::ActorPath;
