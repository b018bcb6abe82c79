//! The actors of the daemon and the plane, one folder each.
//!
//! An actor's interface is its `Msg` and its address. Its decisions are in `src/`, and its I/O is in `src/drivers`.
//!
//! Three folders are crates of their own, so that a change rebuilds less: `kit` below this crate, and `http` and `node` above
//! it. Their names begin with this crate's, so the log filter `mill_actors=debug` covers them.

pub mod agent;
pub mod alloc;
pub mod backend;
pub mod backups;
pub mod certificates;
pub mod channels;
pub mod clones;
pub mod containerd;
pub mod credentials;
pub mod datapath;
pub mod dispatch;
#[cfg(test)]
mod examples;
pub mod gossip;
pub mod images;
pub mod introspect;
pub mod jobs;
pub mod keys;
pub mod leader;
pub mod member;
pub mod mesh;
pub mod metrics;
pub mod monitor;
pub mod plane;
pub mod plane_link;
#[cfg(test)]
mod probe;
pub mod raft;
pub mod recipient;
mod reconciler;
pub mod recorder;
pub mod rehearsal;
pub mod remote_agent;
pub mod rpc;
pub mod runtime_probe;
pub mod secrets;
pub mod services;
pub mod volumes;
pub mod withdrawal;

pub use mill_actors_kit as kit;
