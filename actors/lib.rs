//! Runs the actors of the daemon and of the data plane.
//!
//! An actor connects a state machine from `src/` to the drivers: it passes messages and timers in, and executes the effects in
//! tasks. Each actor has a folder, whose header says what the actor owns, when it fails and who restarts it.
//!
//! # Main types
//! - [`raft::Raft`] replicates the cluster state. Other actors read it from [`raft::PublishedState`], and change it through
//!   [`raft::LogClient`] or Raft's address.
//! - [`leader::Leader`] runs on one node and makes the decisions. [`dispatch::Dispatch`] sends its orders to the nodes.
//! - [`agent::Agent`] executes these orders, with one [`alloc::Alloc`] for each alloc.
//! - [`plane::Plane`] is the root actor of the data plane's process, which [`plane_link::PlaneLink`] controls from the daemon.
//! - [`member::MemberContext`] gives jobs and actors the node's identity, drivers and [`channels::Channels`].
//!
//! # Modules
//! From the bottom up. A module imports only modules that are listed before it.
//!
//! | layer | modules |
//! |---|---|
//! | building blocks | `recipient`, `recorder`, `reconciler`, `introspect`, `secrets`, `credentials`, `clones` |
//! | replication and shared state | `rpc`, `raft`, `channels`, `member` |
//! | network | `gossip`, `mesh`, `datapath`, `plane`, `plane_link`, `services`, `withdrawal` |
//! | keys and storage | `keys`, `certificates`, `images`, `backups`, `volumes` |
//! | containers | `containerd`, `runtime_probe`, `metrics`, `alloc`, `agent` |
//! | leader | `remote_agent`, `dispatch`, `leader` |
//! | background work | `rehearsal`, `jobs`, `backend`, `monitor` |
//!
//! An actor may name the messages of its children and of other actors below it. It reaches its parent, or any actor above it,
//! through a [`recipient::Recipient`] or a value in [`channels`].
//!
//! # What is elsewhere
//! Decisions are in `src/control`, `src/alloc` and `src/volume`, where the simulation runs them. I/O is in `src/drivers`.
//!
//! Three folders are crates of their own, so that a change rebuilds less. `kit`, below this crate, has supervision, addresses and
//! timers. Above it, `http` serves the API, and `node` has the daemon's root actor, which starts the others. The names of these
//! crates begin with this one's, so the log filter `mill_actors=debug` covers them.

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
