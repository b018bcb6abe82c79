//! Block volumes of clouds, by their HTTP APIs.
//!
//! A call makes one attempt. The caller reads the volume again before the next one, so nothing depends on the wording of an
//! error, and a request whose answer was lost does no harm.

#[cfg(any(test, feature = "fakes"))]
mod fake;

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use mill_model::cloud::{ProviderName, Server, ServerListing};
use mill_model::{Bytes, SecretBox};
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeCloud;
pub use mill_model::cloud::{Change, VolumeListing};

/// The API of a provider.
#[async_trait]
pub trait Cloud: Send + Sync + 'static {
    async fn servers(&self, account: &Account) -> Result<Vec<ServerListing>, CloudError>;

    /// Lists the volumes of this name, or all.
    async fn volumes(&self, account: &Account, name: Option<&str>) -> Result<Vec<VolumeListing>, CloudError>;

    async fn volume(&self, account: &Account, id: &str) -> Result<Option<VolumeListing>, CloudError>;

    /// Creates a volume without a file system in the region of a server.
    async fn create(
        &self,
        account: &Account,
        name: &str,
        size: Bytes,
        near: &Server,
    ) -> Result<VolumeListing, CloudError>;

    /// Returns when the provider says that it is done.
    async fn change(
        &self,
        account: &Account,
        volume: &VolumeListing,
        change: Change,
    ) -> Result<(), CloudError>;
}

#[derive(Debug, Clone)]
pub struct Account {
    pub provider: ProviderName,
    /// `None`: the provider's own.
    pub endpoint: Option<String>,
    pub token: SecretBox<String>,
}

#[derive(Debug, Error)]
pub enum CloudError {
    #[error("the provider can't be reached")]
    Unreachable(#[source] reqwest::Error),
    #[error("the provider answers {status}: {message}")]
    Refused { status: u16, message: String, retry_after: Option<Duration> },
    #[error("unexpected response from the provider")]
    Malformed,
    #[error("the provider's action has failed: {message}")]
    ActionFailed { message: String },
    #[error("the provider's action hasn't ended within {seconds} s")]
    ActionPending { seconds: u64 },
}

impl CloudError {
    /// The pause that the provider asks for.
    pub const fn retry_after(&self) -> Option<Duration> {
        if let Self::Refused { retry_after, .. } = self { *retry_after } else { None }
    }

    pub const fn is_about_token(&self) -> bool {
        matches!(self, Self::Refused { status: 401 | 403, .. })
    }
}

/// Returns true if a token may be sent to this URL: with TLS, or to an address of a private network.
pub fn is_safe_endpoint(endpoint: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(endpoint) else { return false };
    let is_near =
        |host: &str| matches!(host.parse(), Ok(IpAddr::V4(it)) if it.is_private() || it.is_loopback());
    let is_plain = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    is_plain && (url.scheme() == "https" || url.scheme() == "http" && url.host_str().is_some_and(is_near))
}
