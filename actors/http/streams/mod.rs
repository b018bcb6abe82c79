//! Streams: server-sent events that go on where they were cut.
//!
//! # Why
//!
//! A stream's producer runs inside the answer's body, and only when the connection takes bytes: a slow client holds up
//! its own producer, a few items wait for it, and when it takes nothing for `Timings::api_stalled_after` the connection
//! is cut (`transport::connection`). Nothing is spawned, so nothing outlives the connection.

pub(super) mod archives;
mod elsewhere;
pub(super) mod events;
pub(super) mod exec;
mod exited_files;
pub(super) mod exports;
pub(super) mod forward;
pub(super) mod imports;
mod log_selection;
pub(super) mod logs;
mod merge;
pub(super) mod progress;
mod replica;
mod retained_logs;
pub(super) mod task_input;

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, stream};
use http::HeaderMap;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use mill_api::endpoint::Events;
use mill_api::sse::Reset;
use mill_api::{ApiError, Code, sse};
use mill_fsm::Cluster;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::caller::Caller;
use super::router::Reply;
use super::server::Server;

/// Items that wait for a client: enough to fill a packet, few enough that a slow client costs nothing.
const WAITING_MAX: usize = 16;

/// Channel into which a producer puts its items.
pub(super) struct EventSender<T> {
    sender: mpsc::Sender<Bytes>,
    item: PhantomData<fn(T)>,
}

/// The client is gone, or the daemon is about to be: the producer should return.
pub(super) struct ClientDisconnect;

impl<T: Serialize> EventSender<T> {
    /// Sends an item under its id.
    pub(super) async fn item(&self, id: &str, item: &T) -> Result<(), ClientDisconnect> {
        self.encoded(sse::item(id, item)).await
    }

    /// Sends an item with bytes, to a client that accepts them.
    pub(super) async fn item_with_bytes(
        &self,
        id: &str,
        item: &T,
        bytes: &[u8],
    ) -> Result<(), ClientDisconnect> {
        self.encoded(sse::item_with_bytes(id, item, bytes)).await
    }

    async fn encoded(&self, item: serde_json::Result<Bytes>) -> Result<(), ClientDisconnect> {
        match item {
            Ok(bytes) => self.send(bytes).await,
            Err(error) => {
                // All types of the API can be written as JSON. A change that breaks this shows up here.
                tracing::error!(%error, "item can't be written");
                Err(ClientDisconnect)
            }
        }
    }

    /// Says that what came after the id `after` is forgotten, and from where it goes on.
    pub(super) async fn reset<Id: ToString>(
        &self,
        after: &Id,
        next: Option<u64>,
        message: String,
    ) -> Result<(), ClientDisconnect> {
        let next = next.map(|next| next.to_string());
        self.send(sse::reset(&Reset { after: after.to_string(), next, message })).await
    }

    /// Says that the stream is complete.
    pub(super) async fn end(&self) -> Result<(), ClientDisconnect> {
        self.send(sse::end()).await
    }

    /// Says that the stream failed, and why.
    pub(super) async fn fail(&self, error: &ApiError) -> Result<(), ClientDisconnect> {
        self.send(sse::error(error)).await
    }

    async fn send(&self, bytes: Bytes) -> Result<(), ClientDisconnect> {
        self.sender.send(bytes).await.map_err(|_| ClientDisconnect)
    }
}

/// An answer of server-sent events, each with a `T`.
pub(super) struct EventResponse<T>(pub(super) Response, PhantomData<T>);

impl<T: 'static> Reply<Events<T>> for EventResponse<T> {
    fn into_reply(self) -> Response {
        self.0
    }
}

/// Returns an answer that `produce` writes as it goes. It is cut when the daemon is about to end, so that its client comes
/// back to the next one.
pub(super) fn answer<T: Serialize + 'static, F>(
    server: Server,
    caller: Caller,
    produce: impl FnOnce(EventSender<T>) -> F,
) -> EventResponse<T>
where
    F: Future<Output = Result<(), ClientDisconnect>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let producer = produce(EventSender { sender: sender.clone(), item: PhantomData });
    EventResponse(event_stream(server, caller, sender, receiver, Box::pin(producer)), PhantomData)
}

fn event_stream(
    server: Server,
    caller: Caller,
    sender: mpsc::Sender<Bytes>,
    receiver: mpsc::Receiver<Bytes>,
    producer: BoxFuture<'static, Result<(), ClientDisconnect>>,
) -> Response {
    let out = EventSender::<()> { sender, item: PhantomData };
    let (every, leaving) = (server.timings.api_keepalive, server.leaving.clone());
    let producer = async move {
        tokio::select! {
            () = leaving.cancelled() => {}
            refused = access_ends(caller, server) => drop(out.fail(&refused).await),
            _ = producer => {}
        }
    };
    let items = driven(ReceiverStream::new(receiver), producer);
    let kept = keep_alive(items, every).map(Ok::<Bytes, Infallible>);
    let mut response = Response::new(Body::from_stream(kept));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, http::HeaderValue::from_static(sse::CONTENT_TYPE));
    headers.insert(CACHE_CONTROL, http::HeaderValue::from_static("no-store"));
    response
}

/// Returns the refusal once the caller's token has expired or was revoked.
async fn access_ends(caller: Caller, server: Server) -> ApiError {
    let refused =
        |why: &str| ApiError::new(Code::Unauthorized, "the request isn't authorized any more").because(why);
    let Some(token) = caller.token else { return std::future::pending().await };
    let mut published = server.published.cluster.subscribe();
    let is_gone = |cluster: &Arc<Cluster>| !cluster.tokens.values().any(|known| known.id == token);
    let revoked = async {
        // The state is no longer published. The daemon is ending, and reports that itself.
        if published.wait_for(is_gone).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let expiry = async {
        let Some(end) = caller.expires_at else { return std::future::pending().await };
        // A wall clock that was set meanwhile is looked at anew.
        while server.now() < end {
            tokio::time::sleep(end.since(server.now()).min(server.timings.collect_every)).await;
        }
    };
    tokio::select! {
        () = revoked => refused("its token was revoked"),
        () = expiry => refused("its token has expired"),
    }
}

/// Returns the items of `items` while `producer` runs, and the remaining ones after it has ended.
fn driven(
    items: impl Stream<Item = Bytes> + Send + 'static,
    producer: impl Future<Output = ()> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    let silent = stream::once(producer).filter_map(|()| std::future::ready(None));
    stream::select(items, silent)
}

/// Adds a sign of life where there is nothing else to say.
fn keep_alive(
    items: impl Stream<Item = Bytes> + Send + 'static,
    every: Duration,
) -> impl Stream<Item = Bytes> + Send {
    stream::unfold(Box::pin(items), move |mut items| async move {
        match tokio::time::timeout(every, items.next()).await {
            Ok(item) => item.map(|item| (item, items)),
            Err(_) => Some((sse::keepalive(), items)),
        }
    })
}

/// Returns the ID of the event after which a client wants to continue.
pub(super) fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get(sse::LAST_EVENT_ID)?.to_str().ok().filter(|id| !id.is_empty())
}

/// The same, where ids are numbers.
pub(super) fn last_number(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let number = |id: &str| {
        id.parse().map_err(|_| {
            ApiError::new(Code::BadRequest, "invalid stream position")
                .because("`last-event-id` isn't an id of an earlier stream")
                .hint("omit it to start a new stream")
        })
    };
    last_event_id(headers).map(number).transpose()
}
