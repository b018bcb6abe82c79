//! Encryption for single nodes: only those can decrypt a value whose mesh key it was encrypted for.
//!
//! A mesh key is an X25519 key, as age's own are (<https://c2sp.org/age>), so age does all of it. `wg` and age only write such a
//! key in different ways.

use age::Recipient;
use bech32::{Bech32, Hrp};
use mill_local::x25519::{self, Identity};
use mill_model::{MeshPublicKey, SecretBox};

use super::SealError;
use super::envelope::{decrypt, encrypt};
use crate::mesh_keys::MeshKeys;

const PUBLIC: Hrp = Hrp::parse_unchecked("age");
const PRIVATE: Hrp = Hrp::parse_unchecked("age-secret-key-");

/// Encrypts a value for the nodes that have these mesh keys. `label` says what it is, as in [`super::Seal::seal`].
///
/// # Errors
/// There are no keys, or one of them is none.
pub fn seal_for_nodes(
    keys: &[MeshPublicKey],
    label: &str,
    value: &SecretBox<Vec<u8>>,
) -> Result<Vec<u8>, SealError> {
    let recipients = keys.iter().map(recipient).collect::<Result<Vec<_>, _>>()?;
    let recipients: Vec<&dyn Recipient> = recipients.iter().map(|it| it as &dyn Recipient).collect();
    encrypt(&recipients, label, value)
}

/// Decrypts a value that was encrypted for this node among others.
///
/// # Errors
/// It wasn't, or it is damaged, or the node's keys can't be read.
pub fn open_for_node(keys: &MeshKeys, label: &str, sealed: &[u8]) -> Result<SecretBox<Vec<u8>>, SealError> {
    let identities = keys.all()?.iter().map(|key| identity(key.bytes())).collect::<Result<Vec<_>, _>>()?;
    decrypt(&identities, label, sealed)
}

fn recipient(key: &MeshPublicKey) -> Result<x25519::Recipient, SealError> {
    let text = bech32::encode::<Bech32>(PUBLIC, key.as_bytes()).map_err(|_| SealError::Encryption)?;
    text.parse().map_err(|_| SealError::Encryption)
}

pub(super) fn identity(key: &[u8]) -> Result<Identity, SealError> {
    let text = bech32::encode_upper::<Bech32>(PRIVATE, key).map_err(|_| SealError::KeyForm)?;
    SecretBox::new(text).expose().parse().map_err(|_| SealError::KeyForm)
}

#[cfg(test)]
mod tests {
    use mill_drivers_system::random::SeededRandom;

    use super::*;

    #[test]
    fn a_value_opens_for_each_node_that_it_was_encrypted_for_and_for_no_other() {
        let homes = [1, 2, 3].map(|seed| {
            let home = tempfile::tempdir().unwrap();
            std::fs::create_dir(home.path().join("keys")).unwrap();
            MeshKeys::of(home.path()).make(&SeededRandom::new(seed)).unwrap();
            home
        });
        let keys = homes.each_ref().map(|home| MeshKeys::of(home.path()));
        // The second one is about to take another key.
        keys[1].make(&SeededRandom::new(4)).unwrap();
        let known: Vec<_> = keys[..2].iter().flat_map(|keys| keys.public().unwrap()).collect();
        let value = SecretBox::new(b"key".to_vec());
        let sealed = seal_for_nodes(&known, "ca", &value).unwrap();
        for keys in &keys[..2] {
            assert_eq!(open_for_node(keys, "ca", &sealed).unwrap(), value);
            assert!(matches!(open_for_node(keys, "cluster", &sealed), Err(SealError::OtherLabel)));
        }
        assert!(matches!(open_for_node(&keys[2], "ca", &sealed), Err(SealError::OtherKey)));
        keys[1].keep_only(&known[2]).unwrap();
        assert_eq!(open_for_node(&keys[1], "ca", &sealed).unwrap(), value);
        assert!(matches!(seal_for_nodes(&[], "ca", &value), Err(SealError::Encryption)));
    }
}
