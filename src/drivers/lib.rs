//! Drivers for external systems, one folder each: a trait, the real implementation, and a fake for tests that can inject
//! errors, delays, lost state and wrong answers. Other crates get the fakes with the feature `fakes`.

pub mod acme;
pub mod bind_source;
pub mod cdi;
pub mod certificates;
pub mod cgroups;
pub mod clean_up;
pub mod clock;
pub mod cloud;
pub mod containerd;
pub mod containers;
pub mod data_directory;
pub mod datapath;
pub mod disk;
pub mod disk_survey;
pub mod dns;
pub mod dns_provider;
mod error_chain;
#[cfg(any(test, feature = "fakes"))]
pub mod fakes;
mod files;
pub mod gauges;
pub mod handover;
pub mod host;
pub mod identity;
pub mod images;
pub mod ingress;
pub mod launcher;
pub mod logs;
pub mod machine;
pub mod mesh;
pub mod mesh_keys;
pub mod mounts;
pub mod net;
mod netlink;
pub mod node_directory;
pub mod node_drivers;
pub mod node_files;
pub mod notify;
pub mod plane_sockets;
pub mod probes;
pub mod process;
pub mod random;
pub mod records;
mod retry_after;
pub mod seal;
pub mod ship;
pub mod sockets;
pub mod store;
pub mod systemd;
pub mod tree;
mod trust;
pub mod volumes;

pub use error_chain::error_chain;
pub use files::{NamedLocks, off_thread};
pub use mill_local::{backup_file, docker};
