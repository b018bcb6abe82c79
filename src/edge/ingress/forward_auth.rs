//! Asks a route's authentication service whether a request may pass.
//!
//! The service gets the headers that Traefik and Caddy send, so their guides for oauth2-proxy and Authelia apply.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE};
use http::{HeaderMap, Method, StatusCode};
use mill_model::route::ForwardAuth;
use pingora_core::connectors::http::v1::Connector;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_core::{Error, ErrorType, OkOrErr as _, Result};
use pingora_http::{RequestHeader, ResponseHeader};
use tokio::time::timeout;

use super::answers::{Answer, Refusal};
use super::headers;
use super::replicas::Lease;
use super::visit::Visit;
use super::visitor::Visitor;
use super::workers::Worker;

/// The service may have to refresh a session at its identity provider.
const DEADLINE: Duration = Duration::from_secs(15);

/// A kept connection may have been closed, and a replica may be gone.
const ATTEMPTS: usize = 3;

/// Largest response of the service, which is held in memory. A login page has about 10 KB.
const BODY_BYTES_MAX: usize = 256 << 10;

/// Headers about one connection or its body (RFC 9110 §7.6.1).
const OF_CONNECTION: [&str; 8] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// A response of the authentication service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AuthResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

/// Returns the response that lets the request pass, or else the answer for its client.
pub(super) async fn check(
    worker: &Worker,
    request: &RequestHeader,
    visitor: &Visitor,
    visit: &Visit,
    rule: &ForwardAuth,
) -> Result<Box<AuthResponse>, Answer> {
    let question =
        question(request, visitor, visit, rule).map_err(|error| Refusal::Malformed(error.to_string()))?;
    let attempts = async {
        for _ in 0..ATTEMPTS {
            let lease = Lease::new(worker.replicas.choose(&visit.path.as_ref()?.auth_replicas, &[])?);
            match ask(worker, &lease, question.clone()).await {
                Ok(response) => return Some(Box::new(response)),
                Err(_) => lease.replica.avoid(worker.timings.replica_avoided),
            }
        }
        None
    };
    match timeout(DEADLINE, attempts).await {
        Ok(Some(response)) if response.status.is_success() => Ok(response),
        Ok(Some(response)) => Err(Answer::Login(response)),
        Ok(None) | Err(_) => Err(Refusal::NoAuthService.into()),
    }
}

impl AuthResponse {
    /// Replaces the client's own headers about its identity by those of the service.
    pub(super) fn add_identity(&self, rule: &ForwardAuth, request: &mut RequestHeader) -> Result<()> {
        for name in &rule.headers {
            headers::remove_any_spelling(request, name);
        }
        let is_listed = |name: &str| {
            rule.headers.iter().any(|listed| headers::canonical_name(listed) == headers::canonical_name(name))
        };
        for (name, value) in self.headers.iter().filter(|(name, _)| is_listed(name.as_str())) {
            request.append_header(name, value)?;
        }
        Ok(())
    }

    /// Passes a refreshed session on to the client.
    pub(super) fn add_cookies(&self, response: &mut ResponseHeader) -> Result<()> {
        self.headers
            .get_all(SET_COOKIE)
            .iter()
            .try_for_each(|cookie| response.append_header(SET_COOKIE, cookie).map(drop))
    }

    pub(super) fn for_client(&self, request: &RequestHeader) -> Result<(ResponseHeader, Option<Bytes>)> {
        let mut header = ResponseHeader::build(self.status, None)?;
        for (name, value) in self.headers.iter().filter(|(name, _)| !OF_CONNECTION.contains(&name.as_str())) {
            header.append_header(name, value)?;
        }
        header.insert_header(CONTENT_LENGTH, self.body.len())?;
        Ok((header, (!self.body.is_empty() && request.method != Method::HEAD).then(|| self.body.clone())))
    }
}

fn question(
    request: &RequestHeader,
    visitor: &Visitor,
    visit: &Visit,
    rule: &ForwardAuth,
) -> Result<RequestHeader> {
    let mut question = RequestHeader::build(Method::GET, rule.path.as_bytes(), None)?;
    // With `X-Original-URL`, a client could have another address checked. Conditions would turn a 200 into a 304.
    let is_left_out = |name: &str| {
        OF_CONNECTION.contains(&name)
            || name.starts_with("x-original-")
            || name.starts_with("if-")
            || name == "range"
    };
    for (name, value) in request.headers.iter().filter(|(name, _)| !is_left_out(name.as_str())) {
        question.append_header(name, value)?;
    }
    if let Some(authority) = request.uri.authority() {
        question.insert_header(HOST, authority.as_str())?;
    }

    // Even a trusted proxy may pass on its client's `X-Forwarded-Host`.
    headers::for_replica(&mut question, request, visit.origin(visitor), false, &visit.id)?;
    question.insert_header("x-forwarded-method", request.method.as_str())?;
    question
        .insert_header("x-forwarded-uri", request.uri.path_and_query().map_or("/", |path| path.as_str()))?;
    Ok(question)
}

async fn ask(worker: &Worker, lease: &Lease, question: RequestHeader) -> Result<AuthResponse> {
    let connector = worker.auth_connector.get_or_init(|| Connector::new(None));
    let mut peer = HttpPeer::new(lease.replica.address, false, String::new());
    peer.options.connection_timeout = Some(worker.timings.replica_connect_deadline);
    let (mut session, _) = connector.get_http_session(&peer).await?;
    session.write_request_header(Box::new(question)).await?;
    session.finish_body().await?;

    while session.resp_header().is_none_or(|header| header.status.is_informational()) {
        session.read_response().await?;
    }
    let mut body = BytesMut::new();
    while let Some(part) = session.read_body_bytes().await? {
        body.extend_from_slice(&part);
        if body.len() > BODY_BYTES_MAX {
            return Error::e_explain(ErrorType::ReadError, "the response is too large");
        }
    }

    let header = session.resp_header().or_err(ErrorType::ReadError, "there is no response")?;
    let response =
        AuthResponse { status: header.status, headers: header.headers.clone(), body: body.freeze() };
    connector.release_http_session(session, &peer, Some(worker.timings.replica_idle)).await;
    Ok(response)
}
