//! A node's identity, its private keys, the cluster's certificate authority, and the encryption of secrets.
//!
//! # Main types
//! - [`node_directory::NodeDirectory`] locks a node's data directory, and stores its [`identity::Identity`] and its keys.
//! - [`certificates::Keys`] has the CA and the node's certificate. [`mesh_keys::MeshKeys`] has the node's WireGuard keys.
//! - [`seal::Seal`] encrypts a value so that only the cluster's members can read it.
//! - [`trust::machine_tls`] makes a TLS client that trusts what the machine trusts.
//!
//! # Left out
//! This crate opens no connection. Mutual TLS between nodes, WireGuard and ACME are in `mill-drivers-network`.

pub mod certificates;
pub mod identity;
pub mod mesh_keys;
pub mod node_directory;
pub mod node_files;
pub mod seal;
pub mod trust;
