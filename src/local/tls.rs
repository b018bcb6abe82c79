//! The cryptography of every TLS connection.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns rustls's provider that is based on ring.
///
/// rustls deprecates it because it has no post-quantum key exchange. The other one, aws-lc, would be a second library
/// of cryptography in the binary: WireGuard and DNSSEC use ring.
#[must_use]
#[expect(deprecated, reason = "the binary links ring alone")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes [`provider`] the default of this process, for libraries that take no provider. Later calls do nothing.
pub fn install_provider() {
    let _already_installed = Arc::unwrap_or_clone(provider()).install_default();
}
