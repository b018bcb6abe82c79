//! age's X25519 keys, with which secrets and backups are encrypted.
//!
//! age deprecates them for new uses, in favour of post-quantum keys. Mill keeps them: older nodes of a cluster must be
//! able to decrypt what a newer one stores, and a node's WireGuard key is an X25519 key.

#![expect(deprecated, reason = "stored data and older nodes need these keys")]

pub use age::x25519::Identity;

/// A public key.
pub type Recipient = age::x25519::Recipient;

/// Generates a private key.
#[must_use]
pub fn generate() -> Identity {
    Identity::generate()
}
