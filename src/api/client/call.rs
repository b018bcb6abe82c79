//! One request and its answer.

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::header::{
    ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE, USER_AGENT,
};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use mill_model::Timings;
use mill_model::limits::API_ANSWER_BYTES_MAX;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::error::{ClientError, Disconnect};
use super::tls::Addresses;
use super::transport::{Sender, Transport};
use crate::error::ApiError;
use crate::paths::{CONSISTENT, IDEMPOTENCY_KEY, with_word};
use crate::sse;

pub(super) struct Request<'a> {
    pub method: &'static str,
    /// With its query.
    pub path: &'a str,
    /// True if the request changes nothing.
    pub is_read: bool,
    /// With its media type.
    pub body: Option<(&'static str, Bytes)>,
    /// Idempotency key that distinguishes this write from an identical one.
    pub once: Option<String>,
    pub stream: Option<StreamRequest<'a>>,
}

/// Part of a request for a stream.
pub(super) struct StreamRequest<'a> {
    /// The content types that the client reads.
    pub accept: &'static str,
    /// Id of the last event that the client has; empty at first.
    pub last_event_id: &'a str,
}

/// The whole body of a successful answer.
pub(super) async fn whole(
    transport: &Transport,
    timings: &Timings,
    request: &Request<'_>,
) -> Result<Bytes, ClientError> {
    let (sender, body) = open(transport, timings, request).await?;
    let body = collect(transport, body).await?;
    if let Some(addresses) = transport.addresses() {
        addresses.release(sender);
    }
    Ok(body)
}

impl<'a> Request<'a> {
    pub(super) const fn get(path: &'a str) -> Self {
        Self { method: "GET", path, is_read: true, body: None, once: None, stream: None }
    }

    /// Returns true if the request may safely be sent to a second node.
    fn may_be_repeated(&self) -> bool {
        self.once.is_some() || self.is_read
    }
}

/// The body of a successful answer, still to be read. The sender holds the connection open.
///
/// A node that starts, or hears of no leader, has nothing to say: the others may.
pub(super) fn open<'a>(
    transport: &'a Transport,
    timings: &'a Timings,
    request: &'a Request<'_>,
) -> BoxFuture<'a, Result<(Sender, Incoming), ClientError>> {
    // Boxed for the same reason as `Api::send`.
    Box::pin(ask_nodes_in_turn(transport, timings, request))
}

async fn ask_nodes_in_turn(
    transport: &Transport,
    timings: &Timings,
    request: &Request<'_>,
) -> Result<(Sender, Incoming), ClientError> {
    let mut turns = 0;
    loop {
        let mut sender = transport.connect(timings).await?;
        let response = sender
            .send_request(encode(transport, request)?)
            .await
            .map_err(|source| cut(transport, source))?;
        let addresses = transport.addresses();
        if response.status().is_success() {
            addresses.into_iter().for_each(Addresses::answered);
            return Ok((sender, response.into_body()));
        }
        let refused = refused(transport, response).await?;
        let may_turn = refused.is_unavailable() && request.may_be_repeated();
        // A node may refuse a large body without reading it, and then closes the connection.
        if let Some(addresses) = addresses.filter(|_| request.body.is_none()) {
            addresses.release(sender);
        }
        if !may_turn || !addresses.is_some_and(|addresses| addresses.turn(turns)) {
            return Err(refused);
        }
        turns += 1;
    }
}

/// A connection that became a WebSocket's (RFC 6455 §4.1).
pub(super) fn upgrade<'a>(
    transport: &'a Transport,
    timings: &'a Timings,
    path: &'a str,
    protocol: &'static str,
) -> BoxFuture<'a, Result<Upgraded, ClientError>> {
    Box::pin(handshake(transport, timings, path, protocol))
}

async fn handshake(
    transport: &Transport,
    timings: &Timings,
    path: &str,
    protocol: &'static str,
) -> Result<Upgraded, ClientError> {
    let mut sender = transport.connect(timings).await?;
    let request = Request { is_read: false, ..Request::get(path) };
    let mut request = encode(transport, &request)?;
    let key = generate_key();
    let invalid = |wrong: http::header::InvalidHeaderValue| ClientError::Request {
        source: serde::ser::Error::custom(wrong),
    };
    let headers = request.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    headers.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_str(&key).map_err(invalid)?);
    let response = sender.send_request(request).await.map_err(|source| cut(transport, source))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(refused(transport, response).await?);
    }
    let accepted = response.headers().get(SEC_WEBSOCKET_ACCEPT).map(HeaderValue::as_bytes);
    if accepted != Some(derive_accept_key(key.as_bytes()).as_bytes()) {
        let status = response.status().as_u16();
        return Err(ClientError::Unexplained { endpoint: transport.to_string(), status });
    }
    hyper::upgrade::on(response).await.map_err(|source| cut(transport, source))
}

/// Returns the error for an unsuccessful response.
async fn refused(
    transport: &Transport,
    response: http::Response<Incoming>,
) -> Result<ClientError, ClientError> {
    let (head, body) = response.into_parts();
    let body = collect(transport, body).await?;
    Ok(match serde_json::from_slice::<ApiError>(&body) {
        Ok(error) => ClientError::Refused(Box::new(error)),
        Err(_) => ClientError::Unexplained { endpoint: transport.to_string(), status: head.status.as_u16() },
    })
}

pub(super) fn encode(
    transport: &Transport,
    request: &Request<'_>,
) -> Result<http::Request<Full<Bytes>>, ClientError> {
    let mut http = http::Request::new(Full::new(request.body.clone().unwrap_or_default().1));
    let invalid =
        |source: &dyn std::fmt::Display| ClientError::Request { source: serde::ser::Error::custom(source) };
    *http.method_mut() = Method::from_bytes(request.method.as_bytes()).map_err(|wrong| invalid(&wrong))?;
    let path = match transport.has_moved() && request.is_read {
        true => &with_word(request.path, CONSISTENT),
        false => request.path,
    };
    *http.uri_mut() = path.parse().map_err(|wrong: http::uri::InvalidUri| invalid(&wrong))?;
    let headers = http.headers_mut();
    let value = |text: &str| HeaderValue::from_str(text).map_err(|wrong| invalid(&wrong));
    headers.insert(HOST, value(&transport.host())?);
    headers.insert(USER_AGENT, HeaderValue::from_static(concat!("mill/", env!("CARGO_PKG_VERSION"))));
    if let Some(authorization) = transport.authorization() {
        let mut authorization = value(&authorization)?;
        authorization.set_sensitive(true);
        headers.insert(AUTHORIZATION, authorization);
    }
    if let Some((name, caller)) = transport.caller() {
        headers.insert(name, caller.clone());
    }
    if let Some((kind, _)) = request.body {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    if let Some(key) = &request.once {
        headers.insert(IDEMPOTENCY_KEY, value(key)?);
    }
    let accept = request.stream.as_ref().map_or("application/json", |stream| stream.accept);
    headers.insert(ACCEPT, HeaderValue::from_static(accept));
    if let Some(stream) = request.stream.as_ref().filter(|stream| !stream.last_event_id.is_empty()) {
        headers.insert(sse::LAST_EVENT_ID, value(stream.last_event_id)?);
    }
    Ok(http)
}

async fn collect(transport: &Transport, mut body: Incoming) -> Result<Bytes, ClientError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|source| cut(transport, source))?;
        let Ok(data) = frame.into_data() else { continue };
        if whole.len() + data.len() > API_ANSWER_BYTES_MAX {
            return Err(ClientError::TooLarge { endpoint: transport.to_string(), max: API_ANSWER_BYTES_MAX });
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

pub(super) fn cut(transport: &Transport, source: hyper::Error) -> ClientError {
    ClientError::Cut { endpoint: transport.to_string(), source: Disconnect::Broken(source) }
}
