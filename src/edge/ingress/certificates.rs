//! Certificates of host names: decrypted, self-signed, and chosen by the name that a client asks for (SNI).

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mill_drivers_network::ingress::label;
use mill_drivers_pki::seal::{Seal, SealError};
use mill_model::ingress::SealedCertificate;
use rcgen::CertificateParams;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use super::site::Site;

/// Reason why a certificate can't be used.
#[derive(Debug, Error)]
pub(super) enum CertificateError {
    #[error("its private key can't be decrypted")]
    Sealed(#[from] SealError),
    #[error("it isn't PEM")]
    Pem(#[from] pem::Error),
    #[error("its private key doesn't match")]
    Key(#[from] rustls::Error),
    #[error("a self-signed certificate can't be made")]
    SelfSigned(#[from] rcgen::Error),
}

/// Decrypts a certificate's private key.
pub(super) fn open(
    sealed: &SealedCertificate,
    seal: &dyn Seal,
) -> Result<Arc<CertifiedKey>, CertificateError> {
    let opened = seal.open_anew(&label(&sealed.name), &sealed.key)?;
    let chain = CertificateDer::pem_slice_iter(sealed.chain.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(opened.expose())?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &mill_local::tls::provider())?))
}

/// Makes a certificate that no browser trusts, for as long as there is no other.
pub(super) fn self_signed(host: &str) -> Result<Arc<CertifiedKey>, CertificateError> {
    let key = mill_drivers_pki::certificates::generate_tls_key()?;
    let certificate = CertificateParams::new(vec![host.to_owned()])?.self_signed(&key)?;
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let chain = vec![certificate.der().clone()];
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &mill_local::tls::provider())?))
}

/// TLS settings that choose the certificate by the site.
pub(super) fn tls(site: &Arc<ArcSwap<Site>>) -> Result<ServerConfig, CertificateError> {
    let resolver = Resolver { site: Arc::clone(site), other: self_signed("unknown.invalid")? };
    let builder = ServerConfig::builder_with_provider(mill_local::tls::provider());
    let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

struct Resolver {
    site: Arc<ArcSwap<Site>>,
    /// For names without a route: their clients get an answer that says so.
    other: Arc<CertifiedKey>,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().map(str::to_ascii_lowercase);
        let found = name.and_then(|name| self.site.load().certificate(&name));
        Some(found.unwrap_or_else(|| Arc::clone(&self.other)))
    }
}
