//! Identifiers of keys, and the way in which one is split. They say nothing of the key itself.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::SHARES_MAX;

/// Identifies a cluster key: the first eight bytes of the SHA-256 of its public half.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterKeyId(pub u64);

impl ClusterKeyId {
    /// The type of the stanza in an age header that names the cluster key: `-> mill-key 0123456789abcdef`. age ignores
    /// stanzas that it doesn't know (<https://c2sp.org/age>).
    pub const STANZA: &str = "mill-key";

    /// The key that a value was encrypted with. `None` if the value doesn't say so: it was encrypted below level 6.
    pub fn of_sealed(sealed: &[u8]) -> Option<Self> {
        let header = sealed.split(|byte| *byte == b'\n').take_while(|line| !line.starts_with(b"---"));
        let words = |line| str::from_utf8(line).ok()?.strip_prefix("-> ")?.split_once(' ');
        let (_, id) = header.filter_map(words).find(|(kind, _)| *kind == Self::STANZA)?;
        u64::from_str_radix(id, 16).ok().map(Self)
    }
}

impl fmt::Display for ClusterKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The SHA-256 of a node's public TLS key as its certificate has it (`SubjectPublicKeyInfo`, as RFC 7469 pins keys), in
/// base64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TlsKeyPin([u8; 32]);

/// A text that is no pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a pinned key is 32 bytes in base64")]
pub struct TlsKeyPinError;

impl TlsKeyPin {
    /// The pin of these bytes.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for TlsKeyPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for TlsKeyPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsKeyPin({self})")
    }
}

impl FromStr for TlsKeyPin {
    type Err = TlsKeyPinError;
    fn from_str(text: &str) -> Result<Self, TlsKeyPinError> {
        let bytes = STANDARD.decode(text).map_err(|_| TlsKeyPinError)?;
        bytes.try_into().map(Self).map_err(|_| TlsKeyPinError)
    }
}

impl TryFrom<String> for TlsKeyPin {
    type Error = TlsKeyPinError;
    fn try_from(text: String) -> Result<Self, TlsKeyPinError> {
        text.parse()
    }
}

impl From<TlsKeyPin> for String {
    fn from(pin: TlsKeyPin) -> Self {
        pin.to_string()
    }
}

/// Says into how many shares a root key is split, and how many of them give it back: `3/5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ShareScheme {
    needed: u8,
    shares: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "expected NEEDED/SHARES, such as 3/5, with at most {SHARES_MAX} shares and NEEDED no greater than SHARES"
)]
pub struct ShareSchemeError;

impl ShareScheme {
    pub const fn needed(self) -> u8 {
        self.needed
    }

    pub const fn shares(self) -> u8 {
        self.shares
    }
}

impl FromStr for ShareScheme {
    type Err = ShareSchemeError;

    fn from_str(text: &str) -> Result<Self, ShareSchemeError> {
        let numbers =
            text.split_once('/').and_then(|(needed, shares)| needed.parse().ok().zip(shares.parse().ok()));
        let is_sound = |(needed, shares): &(u8, u8)| (1..=*shares).contains(needed) && *shares <= SHARES_MAX;
        numbers.filter(is_sound).map(|(needed, shares)| Self { needed, shares }).ok_or(ShareSchemeError)
    }
}

impl TryFrom<String> for ShareScheme {
    type Error = ShareSchemeError;

    fn try_from(text: String) -> Result<Self, ShareSchemeError> {
        text.parse()
    }
}

impl From<ShareScheme> for String {
    fn from(scheme: ShareScheme) -> Self {
        format!("{}/{}", scheme.needed, scheme.shares)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_value_names_its_key_in_the_header_and_nowhere_else() {
        let header = b"age-encryption.org/v1\n-> mill-key 00000000000000ff\n\n-> X25519 abc\nbody\n--- mac\n";
        assert_eq!(ClusterKeyId::of_sealed(header), Some(ClusterKeyId(255)));
        assert_eq!(ClusterKeyId(255).to_string(), "00000000000000ff");
        for other in [
            &b"age-encryption.org/v1\n-> X25519 abc\nbody\n--- mac\n-> mill-key 00000000000000ff\n"[..],
            b"age-encryption.org/v1\n-> mill-key x\n--- mac\n",
            b"",
            b"\xff\x00-> mill-key 1",
        ] {
            assert_eq!(ClusterKeyId::of_sealed(other), None);
        }
    }

    #[test]
    fn a_pin_reads_back_what_it_prints() {
        let pin = TlsKeyPin::new([7; 32]);
        assert_eq!(pin.to_string().parse(), Ok(pin));
        assert_eq!("BwcH".parse::<TlsKeyPin>(), Err(TlsKeyPinError));
    }
}
