//! The deciders put together: what a leader and a node do about what they know (docs/architecture.md).
//!
//! Glue between two deciders lives here and not in actors, so that the simulation runs it too. No clock, no
//! socket, no disk.

pub mod backups;
pub mod certificates;
pub mod databases;
pub mod dispatch;
pub mod dns;
pub mod domains;
pub mod health;
pub mod image_updates;
pub mod ingress;
pub mod isolation;
pub mod leader;
pub mod leases;
pub mod members;
pub mod networks;
pub mod node;
pub mod notify;
pub mod prefetch;
pub mod rehearsal;
pub mod replica;
pub mod restore;
pub mod rotation;
pub mod services;
pub mod steady_clock;
pub mod stop_order;
pub mod takeover;
pub mod timeline;
pub mod verdict;

mod replica_spec;

pub use replica_spec::service_of;
