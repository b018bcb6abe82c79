//! The protocol, by `instant-acme` over Mill's HTTP client.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier,
    ChallengeType, Error, ExternalAccountKey, HttpClient, Identifier, NewAccount as AccountRequest, NewOrder,
    Order, OrderStatus, Problem, RetryPolicy,
};
use mill_drivers_pki::certificates::{Validity, authority_key_and_serial};
use mill_drivers_system::error_chain;
use mill_model::limits::ACME_RESPONSE_BYTES_MAX;
use mill_model::{Issuer, SecretBox, Timestamp, Timings};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use reqwest::{Certificate, Client};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tracing::warn;

use super::{Acme, AcmeError, CertificateRequest, NewAccount, NewCertificate, RenewalWindow};
use crate::dns_provider::Challenge;

/// Type of the problem that a server reports if it doesn't know the account that signed a request.
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Orders certificates over the network.
#[derive(Debug, Clone)]
pub struct AcmeClient {
    timings: Arc<Timings>,
}

impl AcmeClient {
    pub fn new(timings: Arc<Timings>) -> Self {
        Self { timings }
    }

    fn http(&self, issuer: &Issuer) -> Result<Box<dyn HttpClient>, AcmeError> {
        Ok(Box::new(Http(self.client(issuer)?)))
    }

    fn client(&self, issuer: &Issuer) -> Result<Client, AcmeError> {
        mill_local::tls::install_provider();
        let builder = Client::builder()
            .user_agent(concat!("mill/", env!("CARGO_PKG_VERSION")))
            .https_only(true)
            .timeout(self.timings.acme_request_deadline);
        let builder = match &issuer.ca {
            Some(ca) => builder
                .tls_certs_only(Certificate::from_pem_bundle(ca.as_bytes()).map_err(AcmeError::Authorities)?),
            None => builder,
        };
        builder.build().map_err(AcmeError::Authorities)
    }

    async fn account(&self, issuer: &Issuer, credentials: &SecretBox<Vec<u8>>) -> Result<Account, AcmeError> {
        let credentials: AccountCredentials =
            serde_json::from_slice(credentials.expose()).map_err(Error::from)?;
        Ok(Account::builder_with_http(self.http(issuer)?).from_credentials(credentials).await?)
    }

    /// Has a host prove itself. A wildcard needs `dns`.
    async fn prove(
        &self,
        order: &mut Order,
        host: &str,
        mut dns: Option<&mut Challenge>,
    ) -> Result<(), AcmeError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            // A host that proved itself lately needn't do it again.
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let (kind, name) = if dns.is_some() {
                (ChallengeType::Dns01, "DNS-01")
            } else {
                (ChallengeType::Http01, "HTTP-01")
            };
            let challenge = authorization.challenge(kind);
            let mut challenge =
                challenge.ok_or_else(|| AcmeError::Refused(format!("it offers no {name} challenge")))?;
            // Nodes answer HTTP-01 for any token.
            if let Some(dns) = &mut dns {
                dns.present(challenge.key_authorization().dns_value()).await?;
            }
            challenge.set_ready().await?;
        }
        let reason = match order.poll_ready(&self.retries()).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => "no reason given".to_owned(),
            Err(Error::Api(problem)) => detail(&problem),
            Err(error) => return Err(error.into()),
        };
        Err(unproved(order, host, reason).await)
    }

    fn retries(&self) -> RetryPolicy {
        RetryPolicy::new().timeout(self.timings.acme_order_deadline)
    }

    async fn finalize(&self, order: &mut Order, host: &str) -> Result<NewCertificate, AcmeError> {
        let key = mill_drivers_pki::certificates::generate_tls_key()
            .map_err(|error| AcmeError::Protocol(error.into()))?;
        order.finalize_csr(&request(host, &key).map_err(|error| AcmeError::Protocol(error.into()))?).await?;
        let chain = order.poll_certificate(&self.retries()).await?;
        let validity = Validity::of_pem(&chain).map_err(|error| AcmeError::Protocol(error.into()))?;
        let key = SecretBox::new(key.serialize_pem().into_bytes());
        Ok(NewCertificate { chain, key, from: validity.from, until: validity.until })
    }
}

#[async_trait]
impl Acme for AcmeClient {
    async fn register(
        &self,
        issuer: &Issuer,
        external_key: Option<&SecretBox<Vec<u8>>>,
    ) -> Result<NewAccount, AcmeError> {
        let contact: Vec<String> = issuer.contact.iter().map(|address| format!("mailto:{address}")).collect();
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let request =
            AccountRequest { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let external = issuer.external_account.clone().zip(external_key);
        let external = external.map(|(id, key)| ExternalAccountKey::new(id, key.expose()));
        let builder = Account::builder_with_http(self.http(issuer)?);
        let (account, credentials) =
            builder.create(&request, issuer.directory.clone(), external.as_ref()).await?;
        let credentials = serde_json::to_vec(&credentials).map_err(Error::from)?;
        Ok(NewAccount {
            thumbprint: account.key_thumbprint().to_owned(),
            credentials: SecretBox::new(credentials),
        })
    }

    async fn order(
        &self,
        issuer: &Issuer,
        credentials: &SecretBox<Vec<u8>>,
        CertificateRequest { host, replaced, dns_key }: CertificateRequest<'_>,
    ) -> Result<NewCertificate, AcmeError> {
        let account = self.account(issuer, credentials).await?;
        let mut dns = Challenge::new(issuer, dns_key, host, &self.timings)?;
        let deadline = self.timings.acme_order_deadline
            + dns.as_ref().map_or(Duration::ZERO, |_| self.timings.dns_hook_deadline);
        let issue = async {
            let mut order = new_order(&account, host, replaced).await?;
            self.prove(&mut order, host, dns.as_mut()).await?;
            self.finalize(&mut order, host).await
        };

        let issued = timeout(deadline, issue).await;
        if let Some(dns) = dns
            && let Err(error) = dns.clean_up().await
        {
            warn!(host, error = error_chain(&error), "the record of a challenge stays in DNS");
        }
        issued.map_err(|_| AcmeError::Deadline)?
    }

    async fn revoke(&self, issuer: &Issuer, chain: &str, key: &SecretBox<Vec<u8>>) -> Result<(), AcmeError> {
        super::revoke::revoke(&self.client(issuer)?, &issuer.directory, chain, key.expose()).await
    }

    async fn renewal_window(
        &self,
        issuer: &Issuer,
        credentials: &SecretBox<Vec<u8>>,
        chain: &str,
    ) -> Result<Option<RenewalWindow>, AcmeError> {
        let Some(identifier) = identifier(chain) else { return Ok(None) };
        let (info, retry_after) =
            match self.account(issuer, credentials).await?.renewal_info(&identifier).await {
                Err(Error::Unsupported(_)) => return Ok(None),
                answer => answer?,
            };
        let time = |at: time::OffsetDateTime| {
            Timestamp(u64::try_from(at.unix_timestamp()).unwrap_or_default() * 1000)
        };
        Ok(Some(RenewalWindow {
            start: time(info.suggested_window.start),
            end: time(info.suggested_window.end),
            retry_after,
        }))
    }
}

async fn new_order(account: &Account, host: &str, replaced: Option<&str>) -> Result<Order, Error> {
    let identifiers = [Identifier::Dns(host.to_owned())];
    // A server refuses to replace what another account has got, or what an order that failed was to replace (RFC 9773 §5).
    if let Some(replaced) = replaced.and_then(identifier)
        && let Ok(order) = account.new_order(&NewOrder::new(&identifiers).replaces(replaced)).await
    {
        return Ok(order);
    }
    account.new_order(&NewOrder::new(&identifiers)).await
}

/// The name by which an issuer knows the first certificate of a chain (RFC 9773 §4.1).
fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let certificate = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (key, serial) = authority_key_and_serial(&certificate)?;
    Some(CertificateIdentifier::new(key.into(), serial.into()).into_owned())
}

/// Returns the error of a failed validation: the server's result for the host, with the addresses at which it may
/// have asked.
async fn unproved(order: &mut Order, host: &str, mut reason: String) -> AcmeError {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else { continue };
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            reason = detail(problem);
        }
    }
    if host.starts_with("*.") {
        return AcmeError::NoRecord { host: host.to_owned(), reason };
    }
    let addresses = lookup_host((host, 80)).await;
    let mut addresses: Vec<IpAddr> =
        addresses.map(|found| found.map(|address| address.ip()).collect()).unwrap_or_default();
    addresses.dedup();
    AcmeError::Unproved { host: host.to_owned(), reason, addresses }
}

/// A request for a certificate (PKCS #10).
fn request(host: &str, key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new(vec![host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(key)?.der().to_vec())
}

pub(super) fn detail(problem: &Problem) -> String {
    let parts = problem.subproblems.iter().filter_map(|part| part.detail.clone());
    let detail = problem.detail.clone().or_else(|| problem.r#type.clone());
    let all: Vec<String> = detail.into_iter().chain(parts).collect();
    if all.is_empty() { "no reason given".to_owned() } else { all.join("; ") }
}

impl From<Error> for AcmeError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => Self::UnknownAccount,
            Error::Api(problem) => Self::Refused(detail(&problem)),
            Error::Timeout(_) => Self::Deadline,
            Error::Other(source) if source.is::<reqwest::Error>() => Self::Unreachable(source),
            error => Self::Protocol(error.into()),
        }
    }
}

struct Http(Client);

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let body = body.to_bytes();
            let failed = |error: reqwest::Error| Error::Other(error.into());
            let request = reqwest::Request::try_from(Request::from_parts(parts, body)).map_err(failed)?;
            let response = Response::from(client.execute(request).await.map_err(failed)?);
            Ok(response.map(|body| Limited::new(body, ACME_RESPONSE_BYTES_MAX)).into())
        })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::KeyIdMethod;

    use super::*;

    /// The values are those of RFC 9773 §4.1. The serial number needs a leading zero, which counts.
    #[test]
    fn certificate_is_named_by_the_key_of_its_issuer_and_its_serial_number() {
        let key_id = [
            0x69, 0x88, 0x5b, 0x6b, 0x87, 0x46, 0x40, 0x41, 0xe1, 0xb3, 0x7b, 0x84, 0x7b, 0xa0, 0xae, 0x2c,
            0xde, 0x01, 0xc8, 0xd4,
        ];
        let mut params = CertificateParams::new(["shop.test".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        assert!(identifier(&params.self_signed(&key).unwrap().pem()).is_none());
        params.serial_number = Some(0x8765_4321.into());
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id.into());
        params.use_authority_key_identifier_extension = true;
        let named = identifier(&params.self_signed(&key).unwrap().pem()).unwrap();
        assert_eq!(named.to_string(), "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE");
    }
}
