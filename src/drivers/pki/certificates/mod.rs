//! The cluster's own CA and the node's certificate under it.

mod node_names;
mod validity;

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mill_model::{NodeId, SecretBox, Timestamp, TlsKeyPin};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use time::OffsetDateTime;

use crate::seal::ClusterKey;

pub use node_names::{is_for_node, name_of, server_name};
pub use validity::authority_key_and_serial;
pub use validity::{Validity, ValidityError};

/// Validity of the CA certificate: twenty years. An operator who wants another CA earlier has to create it
/// explicitly.
pub(crate) const CA_LIFE: Duration = Duration::from_secs(20 * 365 * 86_400);

/// Latest time in a certificate: the first moment of the year 9999. Later times can't be expressed and are cut to it.
const LAST: Timestamp = Timestamp(253_370_764_800_000);

/// Tolerance for a client's clock that is behind: one day, which covers a wrong time zone.
const SLACK_MS: u64 = 86_400_000;

/// Node for which a certificate is issued.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// The node: others know it by [`name_of`] this id.
    pub node: NodeId,
    /// Host name that API clients expect in the certificate.
    pub name: &'a str,
    /// Addresses at which the node is reached, besides the loopback addresses.
    pub addresses: &'a [IpAddr],
}

/// Keys and certificates that all nodes of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKeys {
    /// The cluster's CA, PEM.
    pub ca_certificate: String,
    /// Its key and those of retiring CAs, PEM, the newest first. Only managers have it.
    pub ca_key: Option<SecretBox<String>>,
    /// The key to which secrets are sealed.
    pub cluster: ClusterKey,
}

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shared")
    }
}

/// Keys and certificates of a node, PEM; and the cluster's key.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    /// The cluster's CA.
    pub ca_certificate: String,
    /// Its key and those of retiring CAs, the newest first. `None`: this node runs containers only, and managers sign its
    /// certificate.
    pub ca_key: Option<String>,
    /// This node's certificate.
    pub certificate: String,
    pub key: String,
    /// The key to which secrets are sealed.
    pub cluster: ClusterKey,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}

/// A certificate couldn't be made.
#[derive(Debug, Error)]
pub enum CertificateError {
    /// A key can't be made or used.
    #[error("failed to make a certificate")]
    Key(#[from] rcgen::Error),
    /// Only managers have it.
    #[error("this node doesn't have the key of the cluster's CA")]
    NoCaKey,
}

/// Generates a TLS key on P-256. [`TlsPublicKey`] has no other curve, and rcgen's default differs between its releases.
///
/// # Errors
/// The system gives no random numbers.
pub fn generate_tls_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// A node's public TLS key: an uncompressed point of P-256 (SEC 1 §2.3.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPublicKey(Vec<u8>);

/// Bytes of such a point, and the first of them.
const POINT: (usize, u8) = (65, 4);

impl TlsPublicKey {
    /// The public half of a key, PEM.
    ///
    /// # Errors
    /// It is no key.
    pub fn of(key: &str) -> Result<Self, CertificateError> {
        Ok(Self(KeyPair::from_pem(key)?.der_bytes().to_vec()))
    }

    /// The key of these bytes; `None`: they are none.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        (bytes.len() == POINT.0 && bytes.first() == Some(&POINT.1)).then(|| Self(bytes.to_vec()))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the pin by which the cluster's state identifies the node's TLS key.
    pub fn pin(&self) -> TlsKeyPin {
        TlsKeyPin::new(Sha256::digest(self.subject_public_key_info()).into())
    }
}

impl fmt::Display for TlsPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&STANDARD.encode(&self.0))
    }
}

impl FromStr for TlsPublicKey {
    type Err = TlsPublicKeyError;
    fn from_str(text: &str) -> Result<Self, TlsPublicKeyError> {
        let bytes = STANDARD.decode(text).map_err(|_| TlsPublicKeyError)?;
        Self::from_bytes(&bytes).ok_or(TlsPublicKeyError)
    }
}

/// A text that is no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a TLS key is an uncompressed point of P-256 in base64")]
pub struct TlsPublicKeyError;

impl PublicKeyData for TlsPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl ClusterKeys {
    /// Those of a new cluster.
    ///
    /// # Errors
    /// The keys can't be made.
    pub fn make(now: Timestamp) -> Result<Self, CertificateError> {
        let key = generate_tls_key()?;
        let mut ca = authority();
        (ca.not_before, ca.not_after) = valid(now, CA_LIFE);
        let ca_certificate = ca.self_signed(&key)?.pem();
        let ca_key = Some(key.serialize_pem().into());
        Ok(Self { ca_certificate, ca_key, cluster: ClusterKey::generate() })
    }

    /// The keys of a node of this cluster: one of its own that no other ever sees, and a certificate that is valid for `life`
    /// from `now` on.
    ///
    /// # Errors
    /// The keys can't be made.
    pub fn keys(
        self,
        subject: &Subject<'_>,
        now: Timestamp,
        life: Duration,
    ) -> Result<Keys, CertificateError> {
        let key = generate_tls_key()?.serialize_pem();
        let certificate = self.sign(&TlsPublicKey::of(&key)?, subject, now, life)?;
        Ok(self.with(key, certificate))
    }

    /// The keys of a node that has this key and this certificate.
    pub fn with(self, key: String, certificate: String) -> Keys {
        let ca_key = self.ca_key.map(|key| key.expose().clone());
        Keys { ca_certificate: self.ca_certificate, ca_key, certificate, key, cluster: self.cluster }
    }

    /// A certificate for a node's public key, PEM.
    ///
    /// # Errors
    /// The CA's key isn't here.
    pub fn sign(
        &self,
        key: &TlsPublicKey,
        subject: &Subject<'_>,
        now: Timestamp,
        life: Duration,
    ) -> Result<String, CertificateError> {
        let ca_key = self.ca_key.as_ref().ok_or(CertificateError::NoCaKey)?;
        signed(ca_key.expose(), key, subject, valid(now, life))
    }
}

impl Keys {
    /// A new CA, and a certificate under it: of a cluster's first node.
    ///
    /// # Errors
    /// The keys can't be made.
    pub fn make(subject: &Subject<'_>, now: Timestamp, life: Duration) -> Result<Self, CertificateError> {
        ClusterKeys::make(now)?.keys(subject, now, life)
    }

    /// Returns the subset of the keys that every node of the cluster has.
    pub fn shared(&self) -> ClusterKeys {
        let (ca_certificate, cluster) = (self.ca_certificate.clone(), self.cluster.clone());
        ClusterKeys { ca_certificate, ca_key: self.ca_key.clone().map(SecretBox::new), cluster }
    }

    /// Another certificate of the same node, for the same key: a file of its own that is replaced whole, so that no crash
    /// leaves a certificate and a key that don't belong together.
    ///
    /// # Errors
    /// The keys can't be used.
    pub fn renewed(
        &self,
        subject: &Subject<'_>,
        now: Timestamp,
        life: Duration,
    ) -> Result<String, CertificateError> {
        self.shared().sign(&TlsPublicKey::of(&self.key)?, subject, now, life)
    }

    /// Returns true if the certificate names this node, its current address and the CA's key. Certificates of earlier
    /// versions of Mill don't name all of them.
    pub fn are_of(&self, node: NodeId, address: IpAddr) -> bool {
        let certificate = CertificateDer::from_pem_slice(self.certificate.as_bytes());
        certificate.is_ok_and(|it| {
            is_for_node(&it, node) && node_names::is_for_address(&it, address) && names_issuer_key(&it)
        })
    }
}

/// The object identifier of the extension that names the issuer's key, in DER (RFC 5280 §4.2.1.1).
const AUTHORITY_KEY_IDENTIFIER: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x23];

fn names_issuer_key(certificate: &CertificateDer<'_>) -> bool {
    certificate.windows(AUTHORITY_KEY_IDENTIFIER.len()).any(|bytes| bytes == AUTHORITY_KEY_IDENTIFIER)
}

/// Parameters of a CA's certificate.
pub(crate) fn authority() -> CertificateParams {
    let mut ca = CertificateParams::default();
    name_issuer_key(&mut ca);
    ca.distinguished_name = named("mill cluster CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    ca
}

/// Has a certificate name its issuer's key. All CAs of a cluster have the same name, so OpenSSL takes the wrong one after a
/// rotation if the key isn't named. Python 3.13 and later refuses such certificates always.
fn name_issuer_key(certificate: &mut CertificateParams) {
    certificate.use_authority_key_identifier_extension = true;
}

/// A certificate under the CA of this key. What names the issuer is its name and its key, whatever else was said of it.
fn signed(
    ca_key: &str,
    key: &TlsPublicKey,
    subject: &Subject<'_>,
    valid: (OffsetDateTime, OffsetDateTime),
) -> Result<String, CertificateError> {
    let issuer = Issuer::new(authority(), KeyPair::from_pem(ca_key)?);
    let names = vec![subject.name.to_owned(), name_of(subject.node), "localhost".to_owned()];
    let mut node = CertificateParams::new(names)?;
    name_issuer_key(&mut node);
    node.distinguished_name = named("mill node");
    let loopback = ["127.0.0.1", "::1"].iter().filter_map(|text| text.parse().ok());
    let addresses = loopback.chain(subject.addresses.iter().copied());
    node.subject_alt_names.extend(addresses.map(SanType::IpAddress));
    node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    (node.not_before, node.not_after) = valid;
    Ok(node.signed_by(key, &issuer)?.pem())
}

/// From a little before `now`, for clocks that are behind, to `life` after it.
pub(crate) fn valid(now: Timestamp, life: Duration) -> (OffsetDateTime, OffsetDateTime) {
    let at = |time: Timestamp| OffsetDateTime::from(SystemTime::from(time.min(LAST)));
    (at(Timestamp(now.0.saturating_sub(SLACK_MS))), at(now.after(life)))
}

fn named(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}
