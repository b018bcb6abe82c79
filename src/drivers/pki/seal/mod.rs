//! Sealing: what only members of the cluster can read, so that it may lie in the log, in snapshots and on disks.
//!
//! [`ClusterSeal`] is age (<https://age-encryption.org/v1>) with an X25519 identity, the *cluster key*: made by
//! `mill init`, kept in `keys/cluster.key`, root's alone. `age --decrypt -i cluster.key` opens what it sealed, should
//! Mill itself ever be out of reach. A cluster that was made with `--seal` needs its root key too ([`RootKeyStore`]).
//!
//! # Why
//! - **A label is sealed in with each value**, and asked for when it is opened: a sealed value that got to another
//!   place, by a defect or on purpose, isn't taken for what belongs there.
//! - **The key is read at its first use, and held.** A node seals nothing before it is a member. A key that others can
//!   read is refused each time ([`crate::node_directory`] says so at the start already).
//! - Opened values are [`SecretBox`]: no log shows them, and nothing is left of them when they are dropped. Copies that
//!   the kernel makes of memory (swap) aren't prevented here: a machine with secrets swaps to an encrypted device or
//!   not at all.

mod cluster;
mod datagrams;
mod envelope;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod nodes;
mod root;

use std::path::{Path, PathBuf};

use mill_model::SecretBox;
use thiserror::Error;

use crate::mesh_keys::MeshKeyError;
use crate::node_files::NodeDirectoryError;

pub use cluster::{ClusterKey, ClusterSeal};
pub use datagrams::{DatagramSeal, SEALING_BYTES};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeSeal;
pub use nodes::{open_for_node, seal_for_nodes};
pub use root::{RootKey, RootKeyStore, UnsealError, UnsealProgress};

/// The directory in which a node keeps its root key.
pub fn memory_beside(plane_socket: &Path) -> PathBuf {
    plane_socket.with_file_name("seal")
}

/// Seals and opens.
pub trait Seal: Send + Sync + 'static {
    /// Encrypts `value` for every member of the cluster. `label` names its purpose: to decrypt the value, the caller
    /// must pass the same label.
    ///
    /// # Errors
    /// There is no key.
    fn seal(&self, label: &str, value: &SecretBox<Vec<u8>>) -> Result<Vec<u8>, SealError>;

    /// Opens what was sealed with this label.
    ///
    /// # Errors
    /// There is no key, or the bytes aren't what was sealed with it and this label.
    fn open(&self, label: &str, sealed: &[u8]) -> Result<SecretBox<Vec<u8>>, SealError>;

    /// The cluster key's file has changed.
    fn reload(&self);

    /// The place for the cluster's root key. `None` if it has none.
    fn root(&self) -> Option<RootKeyStore>;

    /// Returns true if nothing can be opened until the node has the root key.
    fn is_sealed(&self) -> bool {
        self.root().is_some_and(|root| root.is_sealed())
    }

    /// Opens a value in a process that isn't told when the cluster gets a new key.
    ///
    /// # Errors
    /// As [`Self::open`].
    fn open_anew(&self, label: &str, sealed: &[u8]) -> Result<SecretBox<Vec<u8>>, SealError> {
        self.open(label, sealed).or_else(|_| {
            self.reload();
            self.open(label, sealed)
        })
    }
}

/// Error of encrypting or decrypting. Contains nothing of the value.
#[derive(Debug, Error)]
pub enum SealError {
    /// The cluster key can't be read, or mustn't be used.
    #[error("the cluster key can't be used")]
    Key(#[from] NodeDirectoryError),
    /// The node's own keys can't be read.
    #[error("the node's mesh key can't be used")]
    MeshKey(#[from] MeshKeyError),
    /// The cluster key's file holds something else.
    #[error("the cluster key is damaged")]
    KeyForm,
    #[error("this node is sealed until `mill unseal`")]
    Sealed,
    /// Sealed by another cluster, or with a key that was replaced.
    #[error("it was encrypted with another cluster's key")]
    OtherKey,
    /// Not what was sealed.
    #[error("the encrypted value is damaged")]
    Damaged,
    /// Sealed for something else.
    #[error("the encrypted value belongs to another object")]
    OtherLabel,
    #[error("the value can't be encrypted")]
    Encryption,
}

impl SealError {
    /// Returns true if the error concerns the key, and so every value.
    pub const fn is_about_key(&self) -> bool {
        matches!(self, Self::Key(_) | Self::KeyForm | Self::Sealed)
    }
}
