//! Defines access rights and the audit log.
//!
//! # Why
//! - **An entry carries its author** ([`Author`]), and applying it also writes the audit record. So there is no write
//!   without its record and no record without its write, and the record costs no second entry. Refused requests are
//!   in no shared log: a flood of them must not fill it.
//! - **Only hashes of tokens.** Their secrets have 160 random bits, so that a plain hash can't be reversed.
//! - **The time of a token's last use is a fact of the node** that received the token, and not part of the state: it
//!   changes with each request.

use std::sync::Arc;

use mill_model::grant::Grant;
use mill_model::image::password_life;
use mill_model::{Role, Timestamp, TokenId, TokenName};

/// A key to the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub id: TokenId,
    pub name: TokenName,
    pub role: Role,
    pub grant: Arc<Grant>,
    pub created_at: Timestamp,
    /// Creator of the token: a token's name, or `local`.
    pub created_by: String,
    /// Time at which the token expires; `None` if it doesn't.
    pub expires_at: Option<Timestamp>,
    /// Number of machines that a join token still admits; `None` for any number.
    pub uses_left: Option<u32>,
}

impl Token {
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// On whose word an entry is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Author {
    /// The token's name, or `local`.
    pub token: String,
    /// The address that it was asked from, or `local socket`.
    pub from: String,
    /// The request: method and path. Never a body.
    pub what: String,
}

/// A write that was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRecord {
    /// Counts up over the cluster's whole life.
    pub id: u64,
    /// Time of the write, by the state's clock.
    pub at: Timestamp,
    /// On whose word.
    pub author: Author,
    /// Result of the write, in words; empty if it created nothing that has a name.
    pub made: String,
}

/// An earlier CA, while clients may still trust it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetiringCa {
    /// Its certificate, PEM: tokens that were made under it carry its fingerprint.
    pub certificate: String,
    /// The present CA's certificate, signed by this one, PEM.
    pub cross: String,
    /// Until when it is trusted.
    pub until: Timestamp,
}

/// Login of the cluster at a registry.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryLogin {
    pub user: String,
    /// The password, sealed to the cluster's key.
    pub sealed: Vec<u8>,
    pub set_at: Timestamp,
    pub set_by: String,
    /// True if the password is encrypted with the previous cluster key.
    pub has_old_key: bool,
}

impl RegistryLogin {
    /// Returns true if the password has expired, or will within a quarter of its life.
    pub fn expires_soon(&self, now: Timestamp) -> bool {
        password_life(&self.user).is_some_and(|life| now >= self.set_at.after(life * 3 / 4))
    }

    /// Returns the time at which the password expires, if that is known.
    pub fn expires_at(&self) -> Option<Timestamp> {
        password_life(&self.user).map(|life| self.set_at.after(life))
    }
}

impl std::fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegistryLogin").field("user", &self.user).finish_non_exhaustive()
    }
}
