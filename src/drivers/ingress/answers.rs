//! The answers that the ingress itself gives.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RETRY_AFTER};
use http::{HeaderValue, Method, StatusCode};
use pingora_core::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use thiserror::Error;

use super::headers::REQUEST_ID;

/// An answer that no replica gave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Refusal(Refusal),
    /// The answer to an ACME server.
    Challenge(String),
    /// The same address over HTTPS.
    ToHttps(String),
}

/// Reason why a request isn't forwarded, or its answer isn't.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error("the request names no host")]
    NoHost,
    #[error("no site is served here")]
    NoRoute,
    #[error("this route takes no WebSockets")]
    NoWebSocket,
    #[error("too many requests are open")]
    Busy,
    #[error("no replica is healthy")]
    NoReplica,
    #[error("no replica accepts connections")]
    Unreachable,
    #[error("the replica broke off: {0}")]
    BrokenOff(String),
    #[error("the request can't be forwarded: {0}")]
    Malformed(String),
}

impl Refusal {
    pub(super) const fn status(&self) -> StatusCode {
        self.shown().0
    }

    /// The status, and what a visitor may know.
    const fn shown(&self) -> (StatusCode, &'static str) {
        match self {
            Self::NoHost => (StatusCode::BAD_REQUEST, "The request names no host."),
            Self::NoRoute => (StatusCode::NOT_FOUND, "No site is served at this address."),
            Self::NoWebSocket => (
                StatusCode::FORBIDDEN,
                "WebSockets aren't enabled here. `websocket=#true` on the route enables them.",
            ),
            Self::Busy | Self::NoReplica | Self::Unreachable => {
                (StatusCode::SERVICE_UNAVAILABLE, "This site is not available at the moment.")
            }
            Self::BrokenOff(_) => (StatusCode::BAD_GATEWAY, "This site did not answer."),
            Self::Malformed(_) => (StatusCode::BAD_REQUEST, "The request isn't valid HTTP."),
        }
    }
}

impl Answer {
    /// Sends the answer. `id` is the request's.
    pub(super) async fn send(&self, session: &mut Session, id: &HeaderValue) -> Result<()> {
        let (status, body) = match self {
            Self::Refusal(refusal) => {
                let (status, sentence) = refusal.shown();
                (status, format!("{sentence}\nRequest {}\n", id.to_str().unwrap_or_default()))
            }
            Self::Challenge(proof) => (StatusCode::OK, proof.clone()),
            // Unlike 301 it keeps the method.
            Self::ToHttps(_) => (StatusCode::PERMANENT_REDIRECT, String::new()),
        };
        let mut header = ResponseHeader::build(status, Some(5))?;
        header.insert_header(REQUEST_ID, id.clone())?;
        header.insert_header(CONTENT_LENGTH, body.len())?;
        if let Self::ToHttps(address) = self {
            header.insert_header(LOCATION, address)?;
        } else {
            header.insert_header(CONTENT_TYPE, "text/plain; charset=utf-8")?;
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            header.insert_header(RETRY_AFTER, "5")?;
        }
        let has_body = !body.is_empty() && session.req_header().method != Method::HEAD;
        session.write_response_header(Box::new(header), !has_body).await?;
        match has_body {
            true => session.write_response_body(Some(Bytes::from(body)), true).await,
            false => Ok(()),
        }
    }
}
