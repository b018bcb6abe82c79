//! The model's types as messages and back. Reading checks everything, since what was written by a newer or
//! broken binary must not get in.

mod access;
mod adoption;
mod alloc;
mod backup;
mod certificate;
mod cloud;
mod command;
mod data_origin;
mod deploy;
mod domain;
mod epoch;
mod event;
mod grant;
pub(crate) mod hash;
mod image;
mod image_update;
mod keys;
mod maintenance;
mod mirror;
mod network;
mod node;
mod notify;
mod once;
pub(crate) mod options;
mod origin;
mod project_change;
mod purge;
mod read;
mod rebalance;
mod recovery;
mod rehearsal;
mod route;
mod secret;
mod shipping;
mod spawn;
mod spec;
mod standby;
mod state;
mod storage;
mod template;
mod timeline;
mod transfer;
mod trial;
mod volume;

/// A type that is stored and replicated.
trait Wire {
    type Message;

    /// The message that holds all of it.
    fn wire(&self) -> Self::Message;
}

pub use command::request_of;
pub(crate) use state::{from_snapshot, to_snapshot};
