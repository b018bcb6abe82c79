//! Health checks over the network. (Those that run a program are the containers'.)

#[cfg(any(test, feature = "fakes"))]
mod fake;
mod grpc;
mod net;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use mill_model::StatusCodes;
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::{Answer, FakeProbes};
pub use net::NetProbes;

/// Probes that check the health of a program.
#[async_trait]
pub trait Probes: Send + Sync + 'static {
    /// Sends a GET request. An answer that leads to another host succeeds as well, but says little about this one: it is
    /// returned.
    async fn http(
        &self,
        at: SocketAddr,
        request: &HttpRequest,
        timeout: Duration,
    ) -> Result<Option<RedirectElsewhere>, ProbeFailure>;

    /// Connects; that is well.
    async fn tcp(&self, at: SocketAddr, timeout: Duration) -> Result<(), ProbeFailure>;

    /// `grpc.health.v1.Health/Check` of the server as a whole; SERVING is well.
    async fn grpc(&self, at: SocketAddr, timeout: Duration) -> Result<(), ProbeFailure>;
}

/// GET request of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequest {
    pub path: String,
    /// Host that is asked for. `None`: the address to which the request is sent.
    pub host: Option<String>,
    /// Status codes of a healthy answer.
    pub status: StatusCodes,
}

/// Request that was sent, in words: `GET http://10.0.0.1:80/health for shop.example.com`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentRequest {
    at: SocketAddr,
    path: String,
    host: Option<String>,
}

/// An accepted answer that leads to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedirectElsewhere {
    sent: SentRequest,
    status: StatusCode,
    location: String,
}

impl SentRequest {
    fn new(at: SocketAddr, request: &HttpRequest) -> Self {
        Self { at, path: request.path.clone(), host: request.host.clone() }
    }
}

impl fmt::Display for SentRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GET http://{}{}", self.at, self.path)?;
        self.host.iter().try_for_each(|host| write!(f, " for {host}"))
    }
}

impl fmt::Display for RedirectElsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} answered {}, to another host: {}", self.sent, self.status, self.location)
    }
}

/// An answer with another status than a healthy one's.
#[derive(Debug, Error)]
#[error("{sent} answered {status}{}{}", before(" to ", .location), before(": ", .body))]
pub struct BadAnswer {
    sent: SentRequest,
    status: StatusCode,
    /// Place to which a redirect leads. Empty for other answers.
    location: String,
    /// Beginning of the answer's body.
    body: String,
}

/// Failure that a health check found. Its text, together with its source's, is meant for people.
#[derive(Debug, Error)]
pub enum ProbeFailure {
    /// Nothing listens there.
    #[error("nothing listens on {at}")]
    Refused { at: SocketAddr },
    #[error("failed to connect to {at}")]
    Connect { at: SocketAddr, source: io::Error },
    /// Out of time.
    #[error("no answer from {at} within {}", humantime::format_duration(*after))]
    TimedOut {
        at: SocketAddr,
        /// The check's timeout.
        after: Duration,
    },
    /// An answer, not a good one.
    #[error(transparent)]
    Status(Box<BadAnswer>),
    /// The path can't be asked for.
    #[error("`{path}` isn't a valid HTTP path")]
    Path {
        /// The path that was requested.
        path: String,
    },
    /// No HTTP, or a connection that broke.
    #[error("no HTTP answer from {at}")]
    Http { at: SocketAddr, source: hyper::Error },
    /// The server says that it doesn't serve.
    #[error("the gRPC health service on {at} answered {status}")]
    NotServing {
        at: SocketAddr,
        /// As the protocol names it.
        status: &'static str,
    },
    /// No gRPC, no health service, or a connection that broke.
    #[error("no gRPC health answer from {at}: {code}")]
    Grpc {
        at: SocketAddr,
        code: tonic::Code,
        /// With the server's message.
        source: Box<tonic::Status>,
    },
}

/// Text behind `words`, unless it is empty.
fn before(words: &str, text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{words}{text}") }
}

impl ProbeFailure {
    /// Returns true if no process listens at the address: the program may listen elsewhere.
    pub const fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }

    fn connect(at: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused { at },
            _ => Self::Connect { at, source },
        }
    }
}
