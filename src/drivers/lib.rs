//! Everything foreign, one folder each: a small trait in Mill's words, the real thing behind it, and a fake that can
//! be told to fail, be slow, forget and lie.

pub mod acme;
pub mod bind_source;
pub mod cdi;
pub mod cgroups;
pub mod clean_up;
pub mod clock;
pub mod cloud;
pub mod containerd;
pub mod containers;
pub mod datapath;
pub mod disk;
pub mod dns;
mod error_chain;
pub mod fakes;
mod files;
pub mod handover;
pub mod host;
pub mod images;
pub mod ingress;
pub mod logs;
pub mod machine;
pub mod mesh;
pub mod mounts;
pub mod net;
mod netlink;
pub mod node_directory;
pub mod node_drivers;
pub mod notify;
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
pub mod volumes;

pub use error_chain::error_chain;
pub use files::{NamedLocks, off_thread};
pub use mill_local::{backup_file, docker};
