//! The keys that nodes share: the cluster key, which encrypts secrets and gossip, and the key of the CA.
//!
//! Every node has the cluster key, and every manager the CA's. So removing a node marks them as due
//! ([`SharedKeys::cluster_key_due`]). The leader then makes new ones and proposes [`crate::Command::RotateKeys`], and after it
//! [`crate::Command::ResealValues`] until no value is encrypted with the old cluster key.
//!
//! # Why
//! - **The mark is state.** It stands until the new keys are in the log, so a leader that dies in between is followed by one
//!   that starts over.
//! - **Private keys are in the log, encrypted for each node's mesh key.** A node that was down reads them when it is back. A
//!   removed node can't, though it has the old cluster key.
//! - **[`Cluster::keys_basis`] guards against races.** A node that joins, or takes another mesh key, while the leader encrypts
//!   for the others would be left without the new keys. Such a command is refused and made again.

use std::fmt;
use std::sync::Arc;

use mill_model::names::ReceiverName;
use mill_model::{ClusterKeyId, RegistryHost, SecretId};
use sha2::{Digest as _, Sha256};

use crate::access::RetiringCa;
use crate::cluster::Cluster;
use crate::level::ROTATED_KEYS;
use crate::node::Node;

/// The keys that nodes share, as far as they were replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedKeys {
    /// True if a removed node knows the present cluster key.
    pub cluster_key_due: bool,
    /// True if a removed node knows the key of the present CA.
    pub ca_due: bool,
    /// `None`: the cluster key is the first one, which nodes were given when they joined.
    pub cluster_key: Option<SealedClusterKey>,
    /// The key of the CA and those of retiring ones, encrypted for each manager. `None`: see [`Cluster::ca_key`].
    pub ca_key: Option<Arc<[u8]>>,
    /// True if some values are still encrypted with the previous cluster key.
    pub reseals: bool,
}

/// A cluster key and the one before it, encrypted for each node's mesh key.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedClusterKey {
    pub id: ClusterKeyId,
    /// The text of `keys/cluster.key`, encrypted.
    pub sealed: Arc<[u8]>,
}

impl fmt::Debug for SealedClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedClusterKey({})", self.id)
    }
}

/// New keys for all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRotation {
    /// [`Cluster::keys_basis`] of the state that they were made for.
    pub basis: [u8; 32],
    /// `None`: the CA stays.
    pub ca: Option<CaRotation>,
    /// `None`: the cluster key stays.
    pub cluster_key: Option<SealedClusterKey>,
}

/// A new CA.
#[derive(Clone, PartialEq, Eq)]
pub struct CaRotation {
    /// Its certificate, PEM.
    pub certificate: String,
    /// Its key and those of retiring CAs, encrypted for each manager.
    pub sealed_key: Vec<u8>,
    /// All CAs that clients may trust besides, newest first.
    pub retiring: Vec<RetiringCa>,
}

impl fmt::Debug for CaRotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaRotation(beside {} others)", self.retiring.len())
    }
}

/// Values that are encrypted with the newest cluster key. An empty one can't be decrypted by any key: it stays as it is.
#[derive(Clone, PartialEq, Eq)]
pub struct ResealedValues {
    pub key: ClusterKeyId,
    /// Versions of secrets.
    pub secrets: Vec<(SecretId, u32, Vec<u8>)>,
    /// Passwords of registries.
    pub logins: Vec<(RegistryHost, Vec<u8>)>,
    /// Private keys of certificates, by their hosts, and the key of the issuer's external account.
    pub certificates: Vec<(String, Vec<u8>)>,
    /// Key and credentials of the backup store.
    pub backup_store: Option<Vec<u8>>,
    /// Token of the provider.
    pub provider: Option<Vec<u8>>,
    /// Addresses of the receivers of notifications.
    pub receivers: Vec<(ReceiverName, Vec<u8>)>,
    /// The address of the collector of logs.
    pub shipping: Option<Vec<u8>>,
}

impl fmt::Debug for ResealedValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ResealedValues({} secrets, {} logins)", self.secrets.len(), self.logins.len())
    }
}

impl Cluster {
    /// Returns true if the leader has to replace keys now. The values of an earlier rotation come first, so that no
    /// node ever needs more than two cluster keys.
    pub const fn needs_new_keys(&self) -> bool {
        (self.keys.cluster_key_due || self.keys.ca_due) && !self.keys.reseals
    }

    /// Returns a digest of everything that new keys depend on: the present keys, and the mesh keys for which they are
    /// encrypted.
    pub fn keys_basis(&self) -> [u8; 32] {
        let cluster_key = self.keys.cluster_key.as_ref().map_or(0, |key| key.id.0);
        let mut digest = Sha256::new()
            .chain_update(Sha256::digest(self.ca_certificate.as_bytes()))
            .chain_update(cluster_key.to_be_bytes());
        for (id, node) in &self.nodes {
            let facts = &node.facts;
            digest.update(id.0.to_be_bytes());
            digest.update([u8::from(facts.roles.is_manager())]);
            facts.mesh_keys.iter().for_each(|key| digest.update(key.as_bytes()));
        }
        digest.finalize().into()
    }

    /// Returns true if a node has the key of the present CA, or could have it. Workers never had the key of a CA
    /// that was made for managers only.
    pub fn knows_ca_key(&self, node: &Node) -> bool {
        node.facts.roles.is_manager() || self.keys.ca_key.is_none()
    }

    /// Marks the keys that a node has as due for replacement. Below level 6 no node could replace them.
    pub(crate) fn expose_keys(&mut self, had_ca_key: bool) {
        if self.level >= ROTATED_KEYS {
            self.keys.cluster_key_due = true;
            self.keys.ca_due |= had_ca_key;
        }
    }
}
