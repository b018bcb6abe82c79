//! Decides which certificates of registries and other servers are accepted: those that the machine trusts.
//!
//! # Why
//! - **The machine's certificates are read for each new connection**, so that one counts as soon as an administrator
//!   has added it. That takes milliseconds, and a pull opens a few connections.
//! - **A server's own certificate may be among them.** `openssl req -x509` marks what it makes as a CA's, and rustls
//!   refuses such a certificate for a server. OpenSSL and Go accept it from a machine that trusts it, and with them
//!   `curl` and Docker.

use std::sync::Arc;

use mill_model::Timestamp;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_native_certs::load_native_certs;

use crate::certificates::Validity;

/// TLS settings of an HTTP client that trusts what the machine trusts.
pub fn machine_tls() -> rustls::ClientConfig {
    mill_local::tls::install_provider();
    #[expect(clippy::expect_used, reason = "ring's provider has cipher suites for both versions")]
    let mut tls = rustls::ClientConfig::builder_with_provider(mill_local::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(MachineTrust::default()))
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    tls
}

/// Verifies servers by the machine's certificates.
#[derive(Debug)]
struct MachineTrust(Arc<CryptoProvider>);

impl Default for MachineTrust {
    fn default() -> Self {
        Self(mill_local::tls::provider())
    }
}

impl ServerCertVerifier for MachineTrust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // What can't be read is left out: the others count all the same.
        let trusted = load_native_certs().certs;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        // It can't be built without any root.
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&self.0)).build();
        let verified = verifier.map_err(|_| CertificateError::UnknownIssuer.into()).and_then(|verifier| {
            verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        });
        match verified {
            Err(_) if trusted.contains(end_entity) => verify_trusted(end_entity, server_name, now),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies a certificate that the machine trusts itself: no signature has to vouch for it, but it must be for this
/// server and this time.
fn verify_trusted(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let parsed = ParsedCertificate::try_from(certificate).map_err(|_| CertificateError::BadEncoding)?;
    verify_server_name(&parsed, name)?;
    let validity = Validity::of(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = Timestamp(now.as_secs().saturating_mul(1000));
    match now {
        _ if now < validity.from => Err(CertificateError::NotValidYet.into()),
        _ if now >= validity.until => Err(CertificateError::Expired.into()),
        _ => Ok(ServerCertVerified::assertion()),
    }
}
