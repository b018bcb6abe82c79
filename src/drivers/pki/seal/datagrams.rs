//! Encrypts the UDP datagrams between nodes: XChaCha20-Poly1305 with a key that is derived from the cluster's.
//!
//! A random nonce of 24 bytes needs no counter, which a restart would lose (draft-irtf-cfrg-xchacha-03 §2.1).

use std::fmt;

use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use mill_drivers_system::random::{Random, RandomError};
use sha2::{Digest as _, Sha256};

use super::ClusterKey;

const NONCE_BYTES: usize = 24;

/// Bytes that sealing adds: the nonce, and a tag.
pub const SEALING_BYTES: usize = NONCE_BYTES + 16;

/// Label of this purpose. It makes the key differ from all others that are derived from the cluster's key.
const PURPOSE: &[u8] = b"mill gossip v1\0";

/// Seals and opens datagrams of one cluster.
#[derive(Clone, Default)]
pub struct DatagramSeal {
    /// Each of them opens, the newest first.
    keys: Vec<XChaCha20Poly1305>,
    /// True if datagrams are encrypted with the oldest key.
    is_early: bool,
}

impl fmt::Debug for DatagramSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatagramSeal")
    }
}

impl DatagramSeal {
    /// With the cluster's keys, which are random and long: a hash suffices to make another of each.
    pub fn of(key: &ClusterKey) -> Self {
        let hash = |text: &str| Sha256::new().chain_update(PURPOSE).chain_update(text).finalize();
        Self { keys: key.lines().map(|line| XChaCha20Poly1305::new(&hash(line))).collect(), is_early: false }
    }

    /// From now on the oldest key seals, or the newest again: nodes that don't have the newest one yet understand the oldest.
    pub const fn seal_with_oldest(&mut self, is_early: bool) {
        self.is_early = is_early;
    }

    /// From now on only the newest key seals and opens.
    pub fn forget_old_keys(&mut self) {
        self.keys.truncate(1);
    }

    /// Seals a datagram.
    ///
    /// # Errors
    /// There is no randomness.
    pub fn seal(&self, random: &dyn Random, datagram: &[u8]) -> Result<Vec<u8>, RandomError> {
        // Without a key nothing may leave the node.
        let key = if self.is_early { self.keys.last() } else { self.keys.first() };
        let Some(cipher) = key else { return Ok(vec![]) };
        let mut nonce = [0; NONCE_BYTES];
        random.fill(&mut nonce)?;
        let mut sealed = Vec::with_capacity(datagram.len() + SEALING_BYTES);
        sealed.extend_from_slice(datagram);
        // It fails for more bytes than a datagram can have.
        let _never = cipher.encrypt_in_place(&XNonce::from(nonce), b"", &mut sealed);
        sealed.extend_from_slice(&nonce);
        Ok(sealed)
    }

    /// Opens one; `None`: it isn't of this cluster, or was changed.
    pub fn open(&self, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let nonce = sealed.split_off(sealed.len().checked_sub(NONCE_BYTES)?);
        let nonce: [u8; NONCE_BYTES] = nonce.try_into().ok()?;
        let nonce = XNonce::from(nonce);
        // What can't be authenticated isn't decrypted: the next key finds it as it was.
        self.keys
            .iter()
            .any(|cipher| cipher.decrypt_in_place(&nonce, b"", &mut sealed).is_ok())
            .then_some(sealed)
    }
}

#[cfg(test)]
mod tests {
    use mill_drivers_system::random::SeededRandom;

    use super::*;

    #[test]
    fn only_what_the_cluster_has_sealed_opens_and_nothing_of_it_shows() {
        let (ours, theirs) = (ClusterKey::generate(), ClusterKey::generate());
        let (seal, random) = (DatagramSeal::of(&ours), SeededRandom::new(1));
        let sealed = seal.seal(&random, b"node 7 is alive").unwrap();
        assert_eq!(sealed.len(), 15 + SEALING_BYTES);
        assert!(!sealed.windows(5).any(|part| part == b"alive"));
        assert_eq!(DatagramSeal::of(&ours).open(sealed.clone()).unwrap(), b"node 7 is alive");
        assert_eq!(DatagramSeal::of(&theirs).open(sealed.clone()), None);
        assert_ne!(seal.seal(&random, b"node 7 is alive").unwrap(), sealed);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(seal.open(changed), None, "{at}");
            assert_eq!(seal.open(sealed[..at].to_vec()), None, "{at}");
        }
    }

    #[test]
    fn while_the_key_is_replaced_nodes_with_either_key_understand_each_other() {
        let (random, old) = (SeededRandom::new(1), ClusterKey::generate());
        let next = old.successor();
        let (late, mut early) = (DatagramSeal::of(&old), DatagramSeal::of(&next));
        early.seal_with_oldest(true);
        assert_eq!(late.open(early.seal(&random, b"x").unwrap()).unwrap(), b"x");
        assert_eq!(early.open(late.seal(&random, b"x").unwrap()).unwrap(), b"x");
        let done = DatagramSeal::of(&next);
        assert_eq!(early.open(done.seal(&random, b"x").unwrap()).unwrap(), b"x");
        assert_eq!(done.open(early.seal(&random, b"x").unwrap()).unwrap(), b"x");
        assert_eq!(late.open(done.seal(&random, b"x").unwrap()), None);
        early.forget_old_keys();
        assert_eq!(early.open(late.seal(&random, b"x").unwrap()), None);
        assert_eq!(done.open(early.seal(&random, b"x").unwrap()).unwrap(), b"x");
    }
}
