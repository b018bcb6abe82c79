//! Errors of pulling an image.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_system::error_chain;
use mill_model::text::cut;
use mill_model::{Digest, Failure, ImageRef, limits};
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use thiserror::Error;

use crate::containerd::RuntimeError;

/// The longest `Retry-After` that a pull waits for. A quota that resets in hours should be reported at once.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// Error of pulling an image. It is cheap to clone, because callers that share a pull share its result.
#[derive(Debug, Clone, Error)]
pub enum PullError {
    /// The registry doesn't have it.
    #[error("the registry has no `{image}`")]
    NoSuchImage {
        /// As asked for.
        image: Box<ImageRef>,
    },
    /// It was pushed to the cluster, and no node gives it.
    #[error(
        "`{image}` isn't available from any node: {reason}; `mill up --build` or `mill image push` sends it again"
    )]
    NoCopy { image: Box<ImageRef>, reason: String },
    /// This node can't keep a copy for the others.
    #[error("a copy of the image can't be stored")]
    Copy(#[source] Arc<super::BlobError>),
    /// The registry has it for other machines only.
    #[error("`{image}` isn't made for this machine ({wanted}), only for {found}")]
    NoSuchPlatform {
        /// As asked for.
        image: Box<ImageRef>,
        wanted: String,
        found: String,
    },
    /// The registry wants other credentials, or any.
    #[error("the registry doesn't let Mill read `{image}` {} (status {status})", known_as(user.as_deref()))]
    Unauthorized {
        /// As asked for.
        image: Box<ImageRef>,
        /// HTTP status of the refusal.
        status: u16,
        /// User name sent to the registry. `None` for an anonymous request.
        user: Option<String>,
    },
    /// No connection, or none that lasts.
    #[error("the registry of `{image}` can't be reached at {url}")]
    Unreachable {
        /// As asked for.
        image: Box<ImageRef>,
        url: String,
        /// The connection's error.
        source: Arc<reqwest::Error>,
    },
    /// The connection was there, and broke in the middle of an answer.
    #[error("the registry of `{image}` interrupted its response to {url}")]
    BrokenOff {
        /// As asked for.
        image: Box<ImageRef>,
        url: String,
        /// The connection's error.
        source: Arc<reqwest::Error>,
    },
    /// The connection is there, and silent.
    #[error("the registry of `{image}` sent nothing for {seconds} s ({url})")]
    Stalled {
        /// As asked for.
        image: Box<ImageRef>,
        url: String,
        seconds: u64,
    },
    /// The registry speaks TLS, and its certificate can't be accepted.
    #[error("the certificate at {url} isn't accepted: {}", remedy(problem))]
    Certificate { url: String, problem: CertificateError },
    /// A redirect, or the address of a token service, that Mill doesn't follow.
    #[error("the registry's redirect at {url} can't be followed: {problem}")]
    Redirect { url: String, problem: RedirectProblem },
    #[error("invalid address `{text}`")]
    NoAddress { text: String },
    #[error("failed to get the node's registry credentials")]
    Helper(#[from] HelperError),
    /// Less came than was announced.
    #[error("{url} ended after {got} of {announced} bytes")]
    Truncated {
        url: String,
        /// Bytes that came.
        got: u64,
        /// Bytes that should have.
        announced: u64,
    },
    #[error("{url} doesn't match its digest {wanted}")]
    DigestMismatch {
        url: String,
        /// Digest that was expected.
        wanted: Digest,
    },
    /// The registry or its token service responded with status 429.
    #[error("the rate limit of {registry} is exceeded (status 429): {}", rate_limit_remedy(registry, *has_login, *retry_after))]
    RateLimited { registry: String, has_login: bool, retry_after: Option<Duration> },
    /// Any other status.
    #[error("the registry answered status {status} to {url}")]
    Registry { url: String, status: u16 },
    /// A manifest, index or config that isn't one, is too large, or has layers of a kind that Mill can't unpack.
    #[error("{subject} of `{image}` can't be used: {reason}")]
    Unusable {
        /// As asked for.
        image: Box<ImageRef>,
        subject: &'static str,
        reason: InvalidImage,
    },
    /// A pull needs a digest, and this reference has none: resolve it first.
    #[error("`{image}` isn't pinned to a digest")]
    NotPinned {
        /// As asked for.
        image: Box<ImageRef>,
    },
    /// TLS can't be set up on this node, say for want of any certificate authority.
    #[error("TLS for registries can't be set up on this node")]
    Tls { source: Arc<reqwest::Error> },
    /// containerd couldn't keep or unpack it.
    #[error("the image can't be stored")]
    Runtime(#[from] RuntimeError),
}

fn known_as(user: Option<&str>) -> String {
    match user {
        Some(user) => format!("as `{user}`"),
        // Docker's own registry answers so to both.
        None => "without credentials, or has no such image".to_owned(),
    }
}

fn rate_limit_remedy(registry: &str, has_login: bool, retry_after: Option<Duration>) -> String {
    let when = retry_after
        .map_or_else(|| "later".to_owned(), |delay| format!("in {}", humantime::format_duration(delay)));
    let account = if has_login {
        "use an account with a higher limit".to_owned()
    } else {
        format!("run `mill registry login {registry}`")
    };
    format!("retry {when}, {account}, or set `registry-mirrors`")
}

/// Says what is wrong with a server's certificate, and what to do.
fn remedy(problem: &CertificateError) -> String {
    match problem {
        // rustls has no kind for a CA's certificate that a server uses, as self-signed ones mostly are.
        CertificateError::UnknownIssuer | CertificateError::Other(_) => "this machine doesn't trust it. Put the certificate of its CA, or a \
             self-signed one itself, into /usr/local/share/ca-certificates/NAME.crt and run `update-ca-certificates`. \
             Public CAs come with the package ca-certificates"
            .to_owned(),
        CertificateError::NotValidForNameContext { expected, .. } => {
            let kind = if matches!(expected, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
            let name = expected.to_str();
            format!(
                "it isn't valid for `{name}`. Add that as a subject alternative name: `openssl req -x509 … \
                 -addext subjectAltName={kind}:{name}`"
            )
        }
        other => other.to_string(),
    }
}

/// Reason why a redirect isn't followed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RedirectProblem {
    #[error("too many redirects")]
    TooMany,
    #[error("it downgrades from TLS to {to}")]
    Unencrypted { to: String },
}

/// Error of asking a credential helper.
#[derive(Debug, Clone, Error)]
pub enum HelperError {
    #[error("`{program}` can't be run (is it on the daemon's PATH?)")]
    Unusable { program: String, source: Arc<io::Error> },
    #[error("`{program} get` failed: {words}")]
    Failed { program: String, words: String },
    #[error("`{program} get` gave no answer for {seconds} s")]
    Silent { program: String, seconds: u64 },
    #[error("`{program} get` gave an answer without `Username` and `Secret`")]
    Malformed { program: String },
}

/// Reason why a part of an image can't be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InvalidImage {
    /// It isn't the JSON that it should be.
    #[error("it can't be read (line {line}, column {column})")]
    Json { line: usize, column: usize },
    /// Too large to be one.
    #[error("it has more than {most} bytes")]
    TooLarge { most: u64 },
    /// A media type that Mill doesn't know.
    #[error("its media type is `{found}`")]
    MediaType { found: String },
    /// More layers than a file system can stack.
    #[error("it has {found} layers, more than can be stacked")]
    Layers { found: usize },
    /// The config knows another number of layers than the manifest.
    #[error("the manifest has {layers} layers, the config {diffs}")]
    LayerCount {
        /// Of the manifest.
        layers: usize,
        /// Of the config.
        diffs: usize,
    },
    #[error("layer {layer} unpacks to {got}, not to {wanted}")]
    Diff {
        /// Counted from 1.
        layer: usize,
        got: String,
        wanted: Digest,
    },
}

impl From<super::BlobError> for PullError {
    fn from(error: super::BlobError) -> Self {
        Self::Copy(error.into())
    }
}

impl PullError {
    /// Returns true if a retry can't help until the config, the registry or its permissions change.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NoSuchImage { .. }
            | Self::NoSuchPlatform { .. }
            | Self::Unauthorized { .. }
            | Self::Unusable { .. }
            | Self::NoAddress { .. }
            | Self::NotPinned { .. } => true,
            Self::Registry { status, .. } => matches!(status, 400..=407 | 410..=417),
            Self::Unreachable { .. }
            | Self::RateLimited { .. }
            | Self::NoCopy { .. }
            | Self::Copy(_)
            | Self::BrokenOff { .. }
            | Self::Stalled { .. }
            | Self::Truncated { .. }
            | Self::DigestMismatch { .. }
            | Self::Certificate { .. }
            | Self::Redirect { .. }
            | Self::Helper(_)
            | Self::Tls { .. }
            | Self::Runtime(_) => false,
        }
    }

    /// Returns true if the registry responds, but reports that it is temporarily unable to serve the request.
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::RateLimited { .. } | Self::Registry { status: 408 | 500..=599, .. })
    }

    /// Returns the delay before a retry: `backoff`, or the registry's `Retry-After` if that is longer. `None` if the
    /// registry requests a delay that is too long to wait for.
    pub fn retry_delay(&self, backoff: Duration) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after: Some(delay), .. } => {
                (*delay <= RETRY_AFTER_MAX).then(|| backoff.max(*delay))
            }
            _ => Some(backoff),
        }
    }

    /// Returns true if the server sent no response.
    pub(super) const fn is_unanswered(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Stalled { .. })
    }

    /// Returns true if the registry may have refused only the method of a request, as some do with HEAD.
    pub(super) fn may_be_of_method(&self) -> bool {
        match self {
            Self::NoSuchImage { .. } | Self::Unauthorized { status: 403, .. } => true,
            Self::Registry { status, .. } => matches!(status, 400 | 405 | 501),
            _ => false,
        }
    }

    /// With its causes, cut to `limits::SEEN_CHARS_MAX` characters: for a line about a pull that goes on.
    pub fn in_short(&self) -> String {
        cut(error_chain(self), limits::SEEN_CHARS_MAX)
    }

    /// Returns true if another attempt within the same pull may get further.
    pub(super) fn is_worth_another_attempt(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::BrokenOff { .. }
            | Self::Stalled { .. }
            | Self::Redirect { .. }
            | Self::Truncated { .. } => true,
            _ => self.is_busy(),
        }
    }
}

impl From<&PullError> for Failure {
    fn from(error: &PullError) -> Self {
        let detail = error_chain(error);
        match error {
            PullError::NoSuchImage { .. } | PullError::NoSuchPlatform { .. } | PullError::Unusable { .. } => {
                Self::NoSuchImage { detail }
            }
            PullError::Runtime(_) => Self::Runtime { detail },
            _ => Self::PullFailed { detail },
        }
    }
}
