//! The answers that the ingress itself gives.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use http::{HeaderValue, Method, StatusCode};
use mill_model::maintenance::Maintenance;
use pingora_core::Result;
use pingora_http::{RequestHeader, ResponseHeader};
use thiserror::Error;

use super::forward_auth::AuthResponse;
use super::headers::{REQUEST_ID, words};

/// An answer that no replica gave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Refusal(Refusal),
    /// The answer to an ACME server or a load balancer.
    Text(String),
    Redirect {
        to: String,
        permanent: bool,
    },
    Maintenance(Arc<Maintenance>),
    /// The response by which the service of `forward-auth` has refused the request.
    Login(Box<AuthResponse>),
}

impl From<Refusal> for Answer {
    fn from(refusal: Refusal) -> Self {
        Self::Refusal(refusal)
    }
}

/// Reason why a request isn't forwarded, or its answer isn't.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error("the request names no host")]
    NoHost,
    #[error("no site is served here")]
    NoRoute,
    #[error("WebSockets aren't enabled on this route")]
    NoWebSocket,
    #[error("the path is ambiguous, and may match a protected route")]
    AmbiguousPath,
    #[error("the client is in none of the route's networks")]
    OtherNetwork,
    /// With the time until the client may ask again.
    #[error("the client exceeded the route's rate limit")]
    TooFast(Duration),
    /// With the route's name.
    #[error("the request has no valid credentials")]
    NoUser(String),
    #[error("the route's users aren't known")]
    NoUsers,
    #[error("the service of `forward-auth` doesn't answer")]
    NoAuthService,
    #[error("the body exceeds the route's size limit")]
    TooLarge,
    #[error("the replica didn't answer within the route's timeout")]
    Timeout,
    #[error("the node is drained")]
    Draining,
    #[error("an untrusted proxy would repeat the request after a redirect to HTTPS")]
    RedirectLoop,
    #[error("too many requests are open")]
    Busy,
    #[error("no replica is healthy")]
    NoReplica,
    #[error("no replica accepts connections")]
    Unreachable,
    #[error("the replica aborted the request: {0}")]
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
            Self::AmbiguousPath => (StatusCode::BAD_REQUEST, "The path can be read in more than one way."),
            Self::OtherNetwork => (StatusCode::FORBIDDEN, "This site is not open to your network."),
            Self::TooFast(_) => (StatusCode::TOO_MANY_REQUESTS, "You have sent too many requests."),
            Self::NoUser(_) => (StatusCode::UNAUTHORIZED, "This site needs a name and a password."),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "The upload is too large for this site."),
            Self::Timeout => (StatusCode::GATEWAY_TIMEOUT, "This site did not answer in time."),
            Self::NoUsers | Self::NoAuthService | Self::Busy | Self::NoReplica | Self::Unreachable => {
                (StatusCode::SERVICE_UNAVAILABLE, "This site is not available at the moment.")
            }
            Self::Draining => (StatusCode::SERVICE_UNAVAILABLE, "This node is drained."),
            Self::RedirectLoop => (
                StatusCode::LOOP_DETECTED,
                "A proxy forwards HTTPS requests as plain HTTP, so a redirect would never end. The site's operator must \
                 add the proxy with `mill settings trusted-proxies=NETWORK`, or let it connect with HTTPS.",
            ),
            Self::BrokenOff(_) => (StatusCode::BAD_GATEWAY, "This site did not answer."),
            Self::Malformed(_) => (StatusCode::BAD_REQUEST, "The request isn't valid HTTP."),
        }
    }
}

impl Answer {
    /// The head and body of the answer to a request with this id.
    pub(super) fn response(
        &self,
        request: &RequestHeader,
        id: &HeaderValue,
    ) -> Result<(ResponseHeader, Option<Bytes>)> {
        let (mut header, body) = match self {
            Self::Refusal(refusal) => refusal.response(request, id.to_str().unwrap_or_default())?,
            Self::Login(response) => return response.for_client(request),
            Self::Maintenance(page) => maintenance(page, request)?,
            Self::Text(text) => {
                let mut header = ResponseHeader::build(StatusCode::OK, None)?;
                header.insert_header(CONTENT_TYPE, TEXT)?;
                (header, text.clone())
            }
            Self::Redirect { to, permanent } => {
                // Unlike 301 and 302 they keep the method.
                let status =
                    if *permanent { StatusCode::PERMANENT_REDIRECT } else { StatusCode::TEMPORARY_REDIRECT };
                let mut header = ResponseHeader::build(status, None)?;
                header.insert_header(LOCATION, to.as_bytes())?;
                (header, String::new())
            }
        };
        header.insert_header(REQUEST_ID, id.clone())?;
        header.insert_header(CONTENT_LENGTH, body.len())?;
        Ok((header, (!body.is_empty() && request.method != Method::HEAD).then(|| body.into())))
    }
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

/// Seconds after which clients should ask again during maintenance.
const MAINTENANCE_RETRY_SECONDS: u32 = 60;

fn accepts_html(request: &RequestHeader) -> bool {
    words(&request.headers, ACCEPT).any(|kind| kind.starts_with("text/html"))
}

/// With 503 and `Retry-After`, search engines keep the pages that they know.
fn maintenance(page: &Maintenance, request: &RequestHeader) -> Result<(ResponseHeader, String)> {
    let message =
        page.message.as_deref().unwrap_or("This site is down for maintenance. Please try again later.");
    let (kind, body) = match &page.page {
        _ if !accepts_html(request) => (TEXT, format!("{message}\n")),
        Some(own) => (HTML, own.clone()),
        None => {
            let escaped = message.replace('&', "&amp;").replace('<', "&lt;");
            (HTML, format!(include_str!("maintenance.html"), message = escaped))
        }
    };
    let mut header = ResponseHeader::build(StatusCode::SERVICE_UNAVAILABLE, None)?;
    header.insert_header(CACHE_CONTROL, "no-store")?;
    header.insert_header(RETRY_AFTER, MAINTENANCE_RETRY_SECONDS)?;
    header.insert_header(CONTENT_TYPE, kind)?;
    Ok((header, body))
}

impl Refusal {
    /// A page for browsers, and text for others. Neither repeats anything of the request.
    fn response(&self, request: &RequestHeader, id: &str) -> Result<(ResponseHeader, String)> {
        let (status, sentence) = self.shown();
        let mut header = ResponseHeader::build(status, None)?;
        header.insert_header(CACHE_CONTROL, "no-store")?;
        match self {
            Self::TooFast(wait) => header.insert_header(RETRY_AFTER, wait.as_secs() + 1)?,
            // The name of a route has no quote or backslash.
            Self::NoUser(route) => {
                header
                    .insert_header(WWW_AUTHENTICATE, format!("Basic realm=\"{route}\", charset=\"UTF-8\""))?;
            }
            _ if status == StatusCode::SERVICE_UNAVAILABLE => header.insert_header(RETRY_AFTER, "5")?,
            _ => {}
        }
        if !accepts_html(request) {
            header.insert_header(CONTENT_TYPE, TEXT)?;
            return Ok((header, format!("{sentence}\nRequest {id}\n")));
        }
        header.insert_header(CONTENT_TYPE, HTML)?;
        Ok((header, format!(include_str!("error.html"), status = status, sentence = sentence, id = id)))
    }
}
