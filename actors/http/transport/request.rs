//! Takes one request through the steps that all routes share, to its handler.

use std::panic::AssertUnwindSafe;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt as _;
use http::header::{ALLOW, CONTENT_LENGTH};
use http::{HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use mill_actors::introspect;
use mill_api::endpoint::{Effect, Route};
use mill_api::{ApiError, Code, table};
use mill_model::Timings;

use super::read_target::ReadTarget;
use super::{auth, idempotency};
use crate::caller::Origin;
use crate::router::{Call, Router};
use crate::server::Server;
use crate::{dashboard, refusal};

pub(super) async fn answer(
    server: Server,
    router: &Router,
    origin: Origin,
    request: Request<Incoming>,
) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let handled = AssertUnwindSafe(handle(&server, router, origin, request)).catch_unwind().await;
    let handled = handled.unwrap_or_else(|_| {
        tracing::error!(%method, %path, "handler panicked");
        Err(ApiError::new(Code::Crashed, "internal error while handling this request")
            .because("its handler panicked; nothing else is affected")
            .hint("this is a bug in Mill: please report it with the daemon's log"))
    });
    let mut response = handled.unwrap_or_else(|refused| refusal::response(&refused));
    // RFC 9110 §15.5.6
    if response.status() == StatusCode::METHOD_NOT_ALLOWED
        && let Ok(methods) = HeaderValue::from_str(&table::methods(&path))
    {
        response.headers_mut().insert(ALLOW, methods);
    }
    if method == Method::HEAD
        && let Some(length) = std::mem::take(response.body_mut()).size_hint().exact()
    {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
    }
    response
}

async fn handle(
    server: &Server,
    router: &Router,
    origin: Origin,
    request: Request<Incoming>,
) -> Result<Response, ApiError> {
    let (mut head, body) = request.into_parts();
    if let Some(file) = dashboard::file(&head) {
        return Ok(file);
    }
    let route = table::find(head.method.as_str(), head.uri.path());
    let target = ReadTarget::take(route, &mut head);
    let is_consistent = target.as_ref().is_ok_and(|target| target.is_consistent);
    let mut caller = auth::authorize(server, origin, route, &head, is_consistent)?;
    let Some(route) = route else { return show_actors(server, Request::from_parts(head, body)).await };
    if let Some(node) = target?.elsewhere(server).await?.or_else(|| server.writer_instead(&caller, route)) {
        return server.pass_on(&caller, node, Request::from_parts(head, Body::new(body))).await;
    }
    let body = read_body(route, body, &server.timings).await?;
    if let Some(answer) = idempotency::replay(server, &mut caller, route, (&head, &body))? {
        return Ok(answer);
    }
    let cluster = server.cluster_for(&caller).visible_to(&caller.role);
    let call = Call { server: server.clone(), caller: caller.clone(), cluster, head };
    let answer = router.handle(route, call, &body).await;
    answer.inspect_err(|refused| auth::note_refused(server, &caller, route, refused.code.status().as_str()))
}

/// Answers programs that ask for the tree of actors by gRPC, as they ask the plane. No other path is without a route.
async fn show_actors(server: &Server, request: Request<Incoming>) -> Result<Response, ApiError> {
    if !auth::is_introspection(request.uri().path()) {
        return Err(auth::no_such(request.method(), request.uri().path()));
    }
    let backend = server.backend.clone();
    let service = TowerToHyperService::new(introspect::Service::server(move || backend.daemon_actors()));
    let Ok(response) = service.call(request).await;
    Ok(response.map(Body::new))
}

/// Reads a body within the limits of length and time, if the handler or an idempotency key needs it.
async fn read_body(route: &Route, body: Incoming, timings: &Timings) -> Result<Bytes, ApiError> {
    if !route.takes_body() && route.effect != Effect::WriteOnce {
        return Ok(Bytes::new());
    }
    let (max, deadline) = (route.body_bytes_max, timings.api_body_deadline);
    let unreadable = ApiError::new(Code::BadRequest, "the request's body can't be read");
    match tokio::time::timeout(deadline, Limited::new(body, max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(ApiError::new(Code::TooLarge, "the request is too large")
                .because(format!("a request's body has at most {max} bytes"))
                .hint("is it the right file?"))
        }
        Ok(Err(error)) => Err(unreadable.because(error.to_string())),
        Err(_) => Err(unreadable.because(format!("it took longer than {deadline:?}"))),
    }
}
