//! Runs containers with containerd, and gets their images.
//!
//! # Main types
//! - [`containers::Containers`] starts a container from a [`containers::Launch`], watches it, runs commands in it and removes it.
//! - [`images::Images`] resolves tags and pulls layers, from a registry or from other nodes.
//! - [`containerd::Containerd`] is the gRPC connection that both share.
//! - [`records::Records`] keeps each alloc's state on disk, and [`cdi::Devices`] finds devices such as GPUs.
//!
//! # Left out
//! `mill-alloc` decides when a container starts or stops. A container gets its volumes as paths that are mounted already, and its
//! output goes to pipes that `mill-drivers-telemetry` reads.

pub mod cdi;
pub mod containerd;
pub mod containers;
pub mod images;
pub mod leftovers;
pub mod records;
