//! Opens the key of the cluster's DNS provider.

use mill_drivers_network::dns_provider::DnsAccess;
use mill_drivers_network::ingress;
use mill_drivers_pki::seal::{Seal, SealError};
use mill_fsm::Cluster;
use mill_fsm::certificate::ExternalKey;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum DnsAccessError {
    #[error("the cluster has no DNS provider")]
    NoProvider,
    #[error("the key of the DNS provider can't be decrypted")]
    Key(#[from] SealError),
}

/// # Errors
/// The cluster has no provider, or this node is sealed.
pub fn dns_access(cluster: &Cluster, seal: &dyn Seal) -> Result<DnsAccess, DnsAccessError> {
    let certificates = &cluster.certificates;
    let both = certificates.issuer.dns_provider.clone().zip(certificates.dns_key.as_ref());
    let (provider, key) = both.ok_or(DnsAccessError::NoProvider)?;
    Ok(DnsAccess { provider, key: seal.open(&ingress::label(ExternalKey::DNS_NAME), &key.sealed)? })
}
