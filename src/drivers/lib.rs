//! The set of drivers with which a node runs. Production and tests start the same actors, with real or fake drivers.
//!
//! A driver wraps one external system. It has a trait, a real implementation, and a fake that can inject errors, delays, lost state
//! and wrong answers. Other crates get the fakes with the feature `fakes`.
//!
//! # Main types
//! - [`node_drivers::NodeDrivers`] has a trait object for each driver of the daemon.
//! - [`node_drivers::Drivers`] is the part that allocs, volumes and the API use. `fakes::Fakes` creates it for tests.
//! - [`disk_survey::DiskSurvey`] measures how much of the disk each of them takes.
//!
//! # Left out
//! The drivers themselves are crates in the folders beside this file. Each depends only on those in earlier rows.
//!
//! | folder | subject |
//! |---|---|
//! | `system` | files, processes, cgroups, mounts, sockets, systemd |
//! | `pki`, `storage` | keys, certificates and secrets; the traits for volumes, and copies of directories |
//! | `network`, `telemetry`, `volumes` | TLS, WireGuard, BPF and ACME; logs and alerts; the real volumes |
//! | `runtime` | containerd, containers and images |
//! | `machine` | the real drivers of a node together, and their clean-up |
//!
//! Their names begin with this crate's, so the log filter `mill_drivers=debug` covers them.

pub mod disk_survey;
#[cfg(feature = "fakes")]
pub mod fakes;
pub mod node_drivers;
