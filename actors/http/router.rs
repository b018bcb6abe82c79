//! Connects each [`Endpoint`] with its handler. The compiler checks that the handler takes and answers the route's types.
//!
//! A handler takes a [`Call`], then the names in the path and the input, as far as its route has them.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use mill_api::endpoint::{Endpoint, Messages, Octets, Payload, Route, Text};
use mill_api::paths::PathNames;
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;

use super::caller::Caller;
use super::server::Server;

/// A request that has passed the access check.
pub(super) struct Call {
    pub(super) server: Server,
    pub(super) caller: Caller,
    /// The state, as far as the caller may see it.
    pub(super) cluster: Arc<Cluster>,
    pub(super) head: Parts,
}

pub(super) type Answer<T> = Result<T, ApiError>;

/// A value with which a handler answers a route whose answer is an `O`.
pub(super) trait Reply<O>: 'static {
    fn into_reply(self) -> Response;
}

impl<T: Payload> Reply<T> for T {
    fn into_reply(self) -> Response {
        Json(self).into_response()
    }
}

impl Reply<Text> for Response {
    fn into_reply(self) -> Response {
        self
    }
}

impl<A, T> Reply<Messages<A, T>> for Response {
    fn into_reply(self) -> Response {
        self
    }
}

/// A function that handles a route with the names `P` and the input `I`. `Form` says which of them it takes.
pub(super) trait Handler<P, I, R, Form>: Send + Sync + 'static {
    fn handle(&self, call: Call, names: P, input: I) -> BoxFuture<'static, Answer<R>>;
}

macro_rules! handler {
    ($form:ty, <$($generic:ident),*> $P:ty, $I:ty, |$names:pat_param, $input:pat_param| ($($argument:ident),*)) => {
        impl<R, F, Work, $($generic),*> Handler<$P, $I, R, $form> for F
        where
            F: Fn(Call, $($generic),*) -> Work + Send + Sync + 'static,
            Work: Future<Output = Answer<R>> + Send + 'static,
        {
            fn handle(&self, call: Call, $names: $P, $input: $I) -> BoxFuture<'static, Answer<R>> {
                self(call, $($argument),*).boxed()
            }
        }
    };
}

handler!([(); 0], <> (), (), |(), ()| ());
handler!([(); 1], <P> P, (), |names, ()| (names));
handler!([(); 2], <I> (), I, |(), input| (input));
handler!([(); 3], <P, I> P, I, |names, input| (names, input));

type BoxedHandler = Box<dyn Fn(Call, &[u8]) -> Answer<BoxFuture<'static, Answer<Response>>> + Send + Sync>;

/// The handlers of all routes, by method and path.
pub(super) struct Router(HashMap<(&'static str, &'static str), BoxedHandler>);

impl Router {
    pub(super) fn new() -> Self {
        Self(HashMap::new())
    }

    pub(super) fn serve<P: PathNames, I: Payload, O: 'static, R: Reply<O>, Form>(
        &mut self,
        Endpoint { route, .. }: Endpoint<P, I, O>,
        handler: impl Handler<P, I, R, Form>,
    ) -> &mut Self {
        let begin = move |call: Call, body: &[u8]| {
            let (names, input) = (names(&route, &call.head)?, input(&route, &call.head, body)?);
            Ok(handler.handle(call, names, input).map_ok(R::into_reply).boxed())
        };
        self.0.insert((route.method, route.path), Box::new(begin));
        self
    }

    pub(super) async fn handle(&self, route: &Route, call: Call, body: &[u8]) -> Answer<Response> {
        let handler = self.0.get(&(route.method, route.path)).ok_or_else(|| {
            ApiError::new(Code::Crashed, "the route has no handler")
                .hint("this is a bug in Mill: please report it")
        })?;
        let mut response = handler(call, body)?.await?;
        if route.is_secret {
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        Ok(response)
    }

    #[cfg(test)]
    pub(super) fn routes(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.0.keys().copied()
    }
}

fn names<P: PathNames>(route: &Route, head: &Parts) -> Answer<P> {
    let segments = route.names_in(head.uri.path()).into_iter().flatten().map(|(_, segment)| segment);
    P::read(&segments.collect::<Vec<_>>())
        .map_err(|why| ApiError::new(Code::BadRequest, "invalid name in the path").because(why))
}

fn input<I: Payload>(route: &Route, head: &Parts, body: &[u8]) -> Answer<I> {
    if route.takes_query() {
        return Query::try_from_uri(&head.uri).map(|Query(query)| query).map_err(|rejection| {
            ApiError::new(Code::BadRequest, "invalid query for this route").because(rejection.body_text())
        });
    }
    if route.input.is::<Octets>()
        && let Ok(bytes) = (Box::new(Octets(body.to_vec())) as Box<dyn Any>).downcast()
    {
        return Ok(*bytes);
    }
    // `null` is how JSON writes `()`.
    serde_json::from_slice(if route.takes_body() { body } else { b"null" }).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let why = match route.is_secret {
            true => {
                format!("at line {line}, column {column}; the content isn't shown, as it may be a secret")
            }
            false => error.to_string(),
        };
        ApiError::new(Code::BadRequest, "invalid request body for this route")
            .because(why)
            .hint("the body must be JSON; `mill --help` lists the commands that send it for you")
    })
}
