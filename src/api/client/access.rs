//! Calls for access control and the audit log.

use http::Method;
use mill_model::{ClusterSettings, Issuer, RegistryHost, SettingsChange, VolumeId};

use super::{Api, ClientError, EventStream, Nothing};
use crate::audit::AuditRecord;
use crate::certs::{Certificate, RotateCa, RotatedCa};
use crate::dns::{DnsAnswer, DnsQuery};
use crate::events::EventQuery;
use crate::paths::{self, fill, with_query};
use crate::rebalance::Rebalance;
use crate::registries::{RegistryInfo, SetRegistry};
use crate::routes::{AddCertificate, HostRoute, OwnCertificate, ServedPort, SetIssuer};
use crate::tokens::{CreateToken, CreatedToken, TokenInfo};
use crate::volumes::Volume;

impl Api {
    /// The cluster's tokens, without what proves them.
    ///
    /// # Errors
    /// As every call.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        self.get(paths::TOKENS).await
    }

    /// Makes a token.
    ///
    /// # Errors
    /// As every call.
    pub async fn create_token(&self, request: &CreateToken) -> Result<CreatedToken, ClientError> {
        self.write(Method::POST, paths::TOKENS, request).await
    }

    /// Revokes a token, by its name or number.
    ///
    /// # Errors
    /// As every call.
    pub async fn revoke_token(&self, token: &str) -> Result<TokenInfo, ClientError> {
        self.write(Method::DELETE, &fill(paths::TOKEN, &[token]), &Nothing {}).await
    }

    /// The certificates that the node that answers shows.
    ///
    /// # Errors
    /// As every call.
    pub async fn certificates(&self) -> Result<Vec<Certificate>, ClientError> {
        self.get(paths::CERTS).await
    }

    /// Gives the cluster another CA. Tokens that were made before open as long as the CA before is trusted.
    ///
    /// # Errors
    /// As every call.
    pub async fn rotate_ca(&self, request: &RotateCa) -> Result<RotatedCa, ClientError> {
        self.write(Method::POST, paths::ROTATE_CA, request).await
    }

    /// The registries that the cluster has credentials for.
    ///
    /// # Errors
    /// As every call.
    pub async fn registries(&self) -> Result<Vec<RegistryInfo>, ClientError> {
        self.get(paths::REGISTRIES).await
    }

    /// Gives the cluster credentials for a registry.
    ///
    /// # Errors
    /// As every call.
    pub async fn set_registry(&self, request: &SetRegistry) -> Result<RegistryInfo, ClientError> {
        self.write(Method::POST, paths::REGISTRIES, request).await
    }

    /// Has the cluster forget its credentials for a registry.
    ///
    /// # Errors
    /// As every call.
    pub async fn delete_registry(&self, host: &RegistryHost) -> Result<(), ClientError> {
        let path = fill(paths::REGISTRY, &[host.as_str()]);
        let Nothing {} = self.write(Method::DELETE, &path, &Nothing {}).await?;
        Ok(())
    }

    /// The hosts at which services are reached from outside.
    pub async fn routes(&self) -> Result<Vec<HostRoute>, ClientError> {
        self.get(paths::SITES).await
    }

    /// The ports that all nodes open for services.
    pub async fn ports(&self) -> Result<Vec<ServedPort>, ClientError> {
        self.get(paths::PORTS).await
    }

    /// Explains what the name server answers a container.
    pub async fn dns(&self, query: &DnsQuery) -> Result<DnsAnswer, ClientError> {
        self.get(&with_query(paths::DNS, query)).await
    }

    /// The hosts that have a certificate of the operator's.
    pub async fn own_certificates(&self) -> Result<Vec<OwnCertificate>, ClientError> {
        self.get(paths::HOST_CERTS).await
    }

    /// Has a certificate shown for the hosts that it names.
    pub async fn add_certificate(&self, added: &AddCertificate) -> Result<Vec<OwnCertificate>, ClientError> {
        self.write(Method::POST, paths::HOST_CERTS, added).await
    }

    /// Forgets the operator's certificate for a host.
    pub async fn remove_certificate(&self, host: &str) -> Result<(), ClientError> {
        let Nothing {} = self.write(Method::DELETE, &fill(paths::HOST_CERT, &[host]), &Nothing {}).await?;
        Ok(())
    }

    /// The ACME server that issues certificates for hosts.
    pub async fn issuer(&self) -> Result<Issuer, ClientError> {
        self.get(paths::ISSUER).await
    }

    /// Has all certificates of hosts issued by another ACME server.
    pub async fn set_issuer(&self, issuer: &SetIssuer) -> Result<Issuer, ClientError> {
        self.write(Method::PUT, paths::ISSUER, issuer).await
    }

    /// The cluster's settings.
    pub async fn settings(&self) -> Result<ClusterSettings, ClientError> {
        self.get(paths::SETTINGS).await
    }

    /// Changes some of the cluster's settings.
    pub async fn change_settings(&self, change: &SettingsChange) -> Result<ClusterSettings, ClientError> {
        self.write(Method::POST, paths::SETTINGS, change).await
    }

    /// The last rebalance, and the moves that would balance the nodes now.
    pub async fn rebalance(&self) -> Result<Rebalance, ClientError> {
        self.get(paths::REBALANCE).await
    }

    /// Has replicas moved to nodes that suit them better.
    pub async fn begin_rebalance(&self) -> Result<Rebalance, ClientError> {
        self.write(Method::POST, paths::REBALANCE, &Nothing {}).await
    }

    /// Has no more replicas moved.
    pub async fn stop_rebalance(&self) -> Result<Rebalance, ClientError> {
        self.write(Method::DELETE, paths::REBALANCE, &Nothing {}).await
    }

    /// The persistent volumes.
    ///
    /// # Errors
    /// As every call.
    pub async fn volumes(&self) -> Result<Vec<Volume>, ClientError> {
        self.get(paths::VOLUMES).await
    }

    /// Removes a persistent volume with its data.
    ///
    /// # Errors
    /// As every call.
    pub async fn delete_volume(&self, id: &VolumeId) -> Result<Volume, ClientError> {
        let path = fill(paths::VOLUME, &[id.project.as_str(), id.name.as_str()]);
        self.write(Method::DELETE, &path, &Nothing {}).await
    }

    /// Returns the audit records after record `since_id`: the actions that users requested.
    ///
    /// # Errors
    /// As every call.
    pub async fn audit(&self, since_id: Option<u64>) -> Result<Vec<AuditRecord>, ClientError> {
        self.get(&with_query(paths::AUDIT, &EventQuery { follow: false, since_id })).await
    }

    /// Streams new audit records, beginning after record `since_id`.
    ///
    /// # Errors
    /// As every call.
    pub async fn follow_audit(&self, since_id: Option<u64>) -> Result<EventStream<AuditRecord>, ClientError> {
        self.follow(with_query(paths::AUDIT, &EventQuery { follow: true, since_id })).await
    }
}
