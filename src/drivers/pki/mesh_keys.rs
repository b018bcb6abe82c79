//! A node's private keys of the mesh: made here, kept in a file for root alone, never sent.
//!
//! The file holds a key a line, the newest last: the first is used. There are two only while a key is replaced: the new one is good
//! from the moment that the others know it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use boringtun::x25519::{PublicKey, StaticSecret};
use mill_drivers_system::files;
use mill_drivers_system::random::{Random, RandomError};
use mill_model::{MeshPublicKey, SecretBox};
use thiserror::Error;

use crate::node_files::{NodeDirectoryError, read_secret};

/// Error of using a node's mesh keys.
#[derive(Debug, Clone, Error)]
pub enum MeshKeyError {
    /// The file of keys can't be read or written.
    #[error("the node's mesh keys can't be used")]
    Keys { source: Arc<NodeDirectoryError> },
    #[error("{path} holds no mesh keys")]
    Mangled { path: PathBuf },
    /// The private half isn't there.
    #[error("{path} has no private key for {key}")]
    NoKey {
        path: PathBuf,
        /// Its public half.
        key: MeshPublicKey,
    },
    /// No new key can be drawn.
    #[error("failed to generate a mesh key")]
    Random { source: Arc<RandomError> },
}

/// A private key.
#[derive(Clone, PartialEq, Eq)]
pub struct MeshKey(SecretBox<[u8; 32]>);

impl MeshKey {
    /// Draws one.
    ///
    /// # Errors
    /// There is no randomness.
    pub fn make(random: &dyn Random) -> Result<Self, MeshKeyError> {
        let mut key = SecretBox::new([0; 32]);
        key.with(|bytes| {
            random.fill(bytes)?;
            // As the curve wants it (RFC 7748 §5), and as `wg genkey` prints it.
            let [first, .., last] = bytes;
            *first &= 0b1111_1000;
            *last = *last & 0b0111_1111 | 0b0100_0000;
            Ok(())
        })
        .map_err(|source| MeshKeyError::Random { source: Arc::new(source) })?;
        Ok(Self(key))
    }

    /// Returns the public key by which others identify the node.
    pub fn public(&self) -> MeshPublicKey {
        MeshPublicKey::new(PublicKey::from(&self.secret()).to_bytes())
    }

    /// Its bytes, for the kernel.
    pub fn bytes(&self) -> &[u8; 32] {
        self.0.expose()
    }

    /// As boringtun has it, which wipes it too.
    pub fn secret(&self) -> StaticSecret {
        StaticSecret::from(*self.0.expose())
    }
}

impl fmt::Debug for MeshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MeshKey(of {})", self.public())
    }
}

/// The file of a node's keys.
#[derive(Debug, Clone)]
pub struct MeshKeys {
    path: PathBuf,
}

impl MeshKeys {
    /// Path of the key file in a node's directory.
    pub const FILE: &str = "keys/mesh.key";

    /// Creates the driver for the node whose directory is `home`.
    pub fn of(home: &Path) -> Self {
        Self { path: home.join(Self::FILE) }
    }

    /// Makes a key and keeps it beside those that are there; what to tell others.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub fn make(&self, random: &dyn Random) -> Result<MeshPublicKey, MeshKeyError> {
        let (mut keys, key) = (self.all()?, MeshKey::make(random)?);
        let public = key.public();
        keys.push(key);
        self.write(&keys)?;
        Ok(public)
    }

    /// Returns the public keys by which others identify the node: the current key, and during a key replacement the
    /// next one. Empty before the first key exists.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn public(&self) -> Result<Vec<MeshPublicKey>, MeshKeyError> {
        Ok(self.all()?.iter().map(MeshKey::public).collect())
    }

    /// Lets go of all but one: the others know no older one any more.
    ///
    /// # Errors
    /// That one isn't there; the file can't be read or written.
    pub fn keep_only(&self, public: &MeshPublicKey) -> Result<(), MeshKeyError> {
        let kept = self.find(public)?;
        self.write(&[kept])
    }

    pub fn none(&self) -> MeshKeyError {
        MeshKeyError::Mangled { path: self.path.clone() }
    }

    /// The private half of a key.
    pub fn find(&self, public: &MeshPublicKey) -> Result<MeshKey, MeshKeyError> {
        let found = self.all()?.into_iter().find(|key| key.public() == *public);
        found.ok_or_else(|| MeshKeyError::NoKey { path: self.path.clone(), key: *public })
    }

    pub(crate) fn all(&self) -> Result<Vec<MeshKey>, MeshKeyError> {
        let text = match read_secret(&self.path) {
            Ok(text) => SecretBox::new(text),
            Err(NodeDirectoryError::Missing { .. }) => return Ok(vec![]),
            Err(source) => return Err(MeshKeyError::Keys { source: Arc::new(source) }),
        };
        let keys = text.expose().lines().map(|line| {
            let mut bytes = SecretBox::new([0; 32]);
            let read = bytes.with(|bytes| STANDARD.decode_slice(line, bytes));
            (read == Ok(32)).then_some(MeshKey(bytes))
        });
        keys.collect::<Option<_>>().ok_or_else(|| MeshKeyError::Mangled { path: self.path.clone() })
    }

    fn write(&self, keys: &[MeshKey]) -> Result<(), MeshKeyError> {
        let lines: Vec<SecretBox<String>> =
            keys.iter().map(|key| STANDARD.encode(key.bytes()).into()).collect();
        let parts: Vec<&[u8]> = lines.iter().flat_map(|line| [line.expose().as_bytes(), b"\n"]).collect();
        files::replace(&self.path, &parts).map_err(|source| {
            let source = NodeDirectoryError::Io { what: "write", path: self.path.clone(), source };
            MeshKeyError::Keys { source: Arc::new(source) }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use mill_drivers_system::random::SeededRandom;

    use super::*;

    #[test]
    fn a_key_is_replaced_without_a_moment_in_which_there_is_none() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("keys")).unwrap();
        let (keys, random) = (MeshKeys::of(home.path()), SeededRandom::new(1));
        assert_eq!(keys.public().unwrap(), []);
        let old = keys.make(&random).unwrap();
        let new = keys.make(&random).unwrap();
        assert_eq!(keys.public().unwrap(), [old, new]);
        assert_eq!((keys.find(&old).unwrap().public(), keys.find(&new).unwrap().public()), (old, new));
        keys.keep_only(&new).unwrap();
        assert!(matches!(keys.find(&old), Err(MeshKeyError::NoKey { .. })));
        assert!(matches!(keys.keep_only(&old), Err(MeshKeyError::NoKey { .. })));
        assert_eq!(keys.find(&new).unwrap().public(), new);
        let path = home.path().join(MeshKeys::FILE);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&path, "no key\n").unwrap();
        assert!(matches!(keys.public(), Err(MeshKeyError::Mangled { .. })));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(keys.public(), Err(MeshKeyError::Keys { .. })));
    }

    #[test]
    fn a_private_key_is_not_shown_and_its_public_half_is_the_curves() {
        // RFC 7748 §6.1: Alice's.
        let private = [
            0x77, 0x07, 0x6d, 0x0a, 0x73, 0x18, 0xa5, 0x7d, 0x3c, 0x16, 0xc1, 0x72, 0x51, 0xb2, 0x66, 0x45,
            0xdf, 0x4c, 0x2f, 0x87, 0xeb, 0xc0, 0x99, 0x2a, 0xb1, 0x77, 0xfb, 0xa5, 0x1d, 0xb9, 0x2c, 0x2a,
        ];
        let key = MeshKey(SecretBox::new(private));
        assert_eq!(key.public().to_string(), "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=");
        assert_eq!(format!("{key:?}"), "MeshKey(of hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=)");
    }
}
