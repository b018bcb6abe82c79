//! Checks a certificate that an operator brings, before nodes have to show it.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mill_drivers_pki::certificates::Validity;
use mill_model::limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_NAMES_MAX};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use webpki::EndEntityCert;

/// Reason why nodes couldn't show a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum OwnCertificateError {
    #[error("the certificates or the key have more than {} KiB", CERTIFICATE_BYTES_MAX >> 10)]
    TooLarge,
    #[error("there is no certificate in PEM, which begins with `-----BEGIN CERTIFICATE-----`")]
    NoCertificate,
    #[error("the private key has a passphrase; `openssl pkey -in KEY` writes it without one")]
    EncryptedKey,
    #[error("there is no private key in PEM, which begins with `-----BEGIN PRIVATE KEY-----` or the like")]
    NoKey,
    #[error("the key is neither RSA of 2,048 to 4,096 bits, nor ECDSA with P-256 or P-384, nor Ed25519")]
    UnusableKey,
    #[error("the key belongs to none of the certificates")]
    OtherKey,
    #[error("it has no host name among its alternative names; browsers ignore the common name")]
    NoNames,
    #[error("it is for more than {CERTIFICATE_NAMES_MAX} hosts")]
    TooManyNames,
}

/// A certificate that fits its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedCertificate {
    /// PEM with certificates alone, the hosts' own first. The text that was given may hold the key as well.
    pub chain: String,
    /// In lower case. The first label may be `*`.
    pub hosts: BTreeSet<String>,
    pub validity: Validity,
}

impl CheckedCertificate {
    /// Reads a chain of certificates and its private key, both PEM.
    ///
    /// # Errors
    /// The first thing that is wrong with them.
    pub fn read(chain: &str, key: &str) -> Result<Self, OwnCertificateError> {
        if chain.len().max(key.len()) > CERTIFICATE_BYTES_MAX {
            return Err(OwnCertificateError::TooLarge);
        }
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
        let mut chain = chain.ok().filter(|all| !all.is_empty()).ok_or(OwnCertificateError::NoCertificate)?;
        if key.contains("ENCRYPTED PRIVATE KEY") || key.contains("4,ENCRYPTED") {
            return Err(OwnCertificateError::EncryptedKey);
        }
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| OwnCertificateError::NoKey)?;
        let key = mill_local::tls::provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| OwnCertificateError::UnusableKey)?;
        let fits = |certificate: &CertificateDer<'static>| {
            CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match().is_ok()
        };
        // Some issuers deliver the chain from its root on.
        let own = chain.remove(chain.iter().position(fits).ok_or(OwnCertificateError::OtherKey)?);
        let parsed = EndEntityCert::try_from(&own).map_err(|_| OwnCertificateError::NoCertificate)?;
        let hosts: BTreeSet<String> = parsed.valid_dns_names().map(str::to_ascii_lowercase).collect();
        let validity = Validity::of(&own).map_err(|_| OwnCertificateError::NoCertificate)?;
        match hosts.len() {
            0 => Err(OwnCertificateError::NoNames),
            1..=CERTIFICATE_NAMES_MAX => {
                Ok(Self { chain: [&own].into_iter().chain(&chain).map(pem).collect(), hosts, validity })
            }
            _ => Err(OwnCertificateError::TooManyNames),
        }
    }
}

/// RFC 7468 §2: a line has 64 characters, which hold 48 bytes.
fn pem(certificate: &CertificateDer<'_>) -> String {
    let lines: String = certificate.chunks(48).map(|bytes| STANDARD.encode(bytes) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;

    use super::*;

    #[test]
    fn chain_is_put_in_order_and_loses_its_key() {
        let own = generate_simple_self_signed(["Shop.test".to_owned(), "*.shop.test".to_owned()]).unwrap();
        let ca = generate_simple_self_signed(["10.0.0.1".to_owned()]).unwrap();
        let key = own.signing_key.serialize_pem();
        let all = format!("Bag Attributes\n{}{key}{}", ca.cert.pem(), own.cert.pem()).replace('\n', "\r\n");
        let checked = CheckedCertificate::read(&all, &all).unwrap();
        assert_eq!(checked.chain, own.cert.pem() + &ca.cert.pem());
        assert!(checked.hosts.iter().eq(["*.shop.test", "shop.test"]));
        for (chain, key, error) in [
            (&key, &key, OwnCertificateError::NoCertificate),
            (&own.cert.pem(), &own.cert.pem(), OwnCertificateError::NoKey),
            (&all, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"), OwnCertificateError::EncryptedKey),
            (&ca.cert.pem(), &key, OwnCertificateError::OtherKey),
            (&all, &ca.signing_key.serialize_pem(), OwnCertificateError::NoNames),
        ] {
            assert_eq!(CheckedCertificate::read(chain, key), Err(error));
        }
    }
}
