//! Sets up the real drivers on a machine, and removes what they have left there.
//!
//! # Main types
//! - [`host_drivers::HostDrivers`] creates the drivers that a node uses in production.
//! - [`clean_up`] finds and removes the containers, mounts, interfaces and files of a Mill that is gone.
//!
//! The folder `tests` runs the real drivers together, against containerd, the kernel and a registry.
//!
//! # Left out
//! Only the binary depends on this crate. The actors get their drivers as trait objects, from `mill-drivers`.

pub mod clean_up;
pub mod host_drivers;
