//! The Linux machine as the other drivers see it: files, processes, cgroups, mounts, sockets, netlink and systemd.
//!
//! Every other driver crate builds on this one, so a change here rebuilds them all. Only code that several subjects need belongs here.
//!
//! # Main types
//! - [`clock::Clock`] and [`random::Random`] are the injected time and randomness.
//! - [`cgroups::Cgroups`] reads what containers use. [`sockets::Sockets`] finds the processes that listen.
//! - [`process::Lock`] and [`process::AtomicFile`] coordinate the processes of one machine.
//! - [`launcher::Launcher`] starts the plane, and [`handover`] passes its sockets from one plane to the next.
//! - [`error_chain()`] formats an error for people.
//!
//! # Left out
//! This crate knows no container runtime, volume, key or other node. Code that the command line needs too is in `mill-local`.

pub mod bind_source;
pub mod cgroups;
pub mod clock;
pub mod data_directory;
mod error_chain;
pub mod files;
pub mod handover;
pub mod host;
pub mod launcher;
pub mod mounts;
pub mod netlink;
pub mod plane_sockets;
pub mod process;
pub mod random;
pub mod retry_after;
pub mod sockets;
pub mod systemd;

pub use error_chain::error_chain;
