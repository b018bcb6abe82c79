//! Everything that does: actors around the deciders, one folder each.
//!
//! A room shows its neighbours a `Msg` and an address, nothing else. What a room decides is in `src/`; what it calls
//! on the outside world is in `src/drivers`.

mod account;
pub mod agent;
pub mod alloc;
pub mod backend;
pub mod backups;
pub mod certificates;
pub mod containerd;
pub mod datapath;
pub mod dispatch;
#[cfg(test)]
mod examples;
pub mod gossip;
pub mod http;
pub mod images;
pub mod introspect;
mod jobs;
mod keys;
pub mod kit;
pub mod leader;
mod logins;
mod member;
pub mod mesh;
pub mod metrics;
pub mod monitor;
pub mod node;
pub mod plane;
pub mod plane_link;
pub mod raft;
pub mod recipient;
mod reconciler;
pub mod recorder;
pub mod remote_agent;
pub mod rpc;
pub mod runtime_probe;
pub mod secrets;
pub mod services;
pub mod volumes;
pub mod withdrawal;
