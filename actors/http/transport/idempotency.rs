//! Writes that are done once, however often they are asked for: `Idempotency-Key`.
//!
//! The state remembers what was done under a key ([`mill_fsm::IdempotencyKey`]): an entry with a known key changes nothing and is
//! told what the first one made. Most routes make their answer of that. This module answers what they can't: by then
//! their own look at things would refuse a request that was done.

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, header::HeaderName};
use mill_api::deploys::Deploy;
use mill_api::endpoint::{Effect, Route};
use mill_api::paths::IDEMPOTENCY_KEY;
use mill_api::{ApiError, Code};
use mill_fsm::{CommandOutput, IdempotencyKey, IdempotencyRecord};
use mill_model::TokenId;
use mill_model::limits::IDEMPOTENCY_KEY_CHARS_MAX;

use crate::caller::{Caller, digest};
use crate::lookup;
use crate::refusal::rejected_write;
use crate::server::Server;

/// Set in an answer to a request that was done before.
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// Gives the caller the key of its request, if it has one that matters. Returns the answer if it was done before.
pub(super) fn replay(
    server: &Server,
    caller: &mut Caller,
    route: &Route,
    (parts, body): (&Parts, &Bytes),
) -> Result<Option<Response>, ApiError> {
    let key = parts.headers.get(IDEMPOTENCY_KEY).filter(|_| route.effect == Effect::WriteOnce);
    let Some(key) = key else { return Ok(None) };
    let once = caller.once.insert(once(caller.token, readable(key)?, parts, body));
    match server.cluster().done_before(once).map_err(|rejected| rejected_write(&rejected))? {
        Some(before) => answer(server, route, before),
        None => Ok(None),
    }
}

/// The answer to what was done before; `None`: its route makes it.
fn answer(server: &Server, route: &Route, before: &IdempotencyRecord) -> Result<Option<Response>, ApiError> {
    let cluster = server.cluster();
    let mut response = match (&before.once.answer, &before.done) {
        (Some(text), _) => {
            let json = HeaderValue::from_static("application/json");
            ([(CONTENT_TYPE, json)], text.clone()).into_response()
        }
        (None, CommandOutput::Deploy(id)) if route.answers::<Deploy>() => {
            Json(mill_views::deploys::deploy(&cluster, lookup::deploy(&cluster, *id)?)).into_response()
        }
        (None, CommandOutput::Task(id)) => Json(lookup::task(&server.view(&cluster), id)?).into_response(),
        (None, CommandOutput::Token(id)) => return Err(shown_once(*id)),
        _ => return Ok(None),
    };
    response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(Some(response))
}

fn shown_once(id: TokenId) -> ApiError {
    ApiError::new(Code::Conflict, format!("this request has already created token {id}"))
        .because("a token is shown once, in the first answer: the cluster keeps only its hash")
        .hint(format!("if that answer was lost: `mill token revoke {id}`, and make another"))
}

fn readable(key: &HeaderValue) -> Result<&str, ApiError> {
    let is_good = |key: &&str| {
        (1..=IDEMPOTENCY_KEY_CHARS_MAX).contains(&key.len())
            && key.bytes().all(|byte| byte.is_ascii_graphic())
    };
    key.to_str().ok().filter(is_good).ok_or_else(|| {
        ApiError::new(Code::BadRequest, "invalid idempotency key")
            .because(format!("a key has 1 to {IDEMPOTENCY_KEY_CHARS_MAX} visible ASCII characters"))
            .hint("use a random UUID")
    })
}

/// Returns the key that identifies a request. The caller is part of it, so that callers never share a key.
fn once(token: Option<TokenId>, key: &str, parts: &Parts, body: &Bytes) -> IdempotencyKey {
    let who = token.map_or_else(|| "local".to_owned(), |token| token.to_string());
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    IdempotencyKey {
        key: digest(&[b"key", who.as_bytes(), key.as_bytes()]),
        request: digest(&[
            b"request",
            key.as_bytes(),
            parts.method.as_str().as_bytes(),
            target.as_bytes(),
            body,
        ]),
        answer: None,
    }
}
