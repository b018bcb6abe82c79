//! Serves one connection: HTTP/1.1 or 2. A client that is too slow is cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::response::Response;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use mill_drivers_network::net::WatchedStream;
use mill_model::limits::{API_HEAD_BYTES_MAX, API_STREAMS_PER_CONNECTION_MAX};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::request;
use crate::caller::Origin;
use crate::router::Router;
use crate::server::Server;

/// Serves one connection until it ends, is cut, or the daemon leaves.
pub(super) async fn serve(
    server: Server,
    router: Arc<Router>,
    origin: Origin,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let timings = Arc::clone(&server.timings);
    let _counted = ConnectionGuard::new(server.clone());
    let over = CancellationToken::new();
    // What a request of HTTP/2 started ends with its connection.
    let _ends = over.clone().drop_guard();
    let spoken = Arc::new(AtomicBool::new(false));
    let watched = WatchedStream::new(stream, &spoken, timings.api_head_deadline, timings.api_stalled_after);
    let leaving = server.leaving.clone();
    let service = service_fn(move |request| {
        spoken.store(true, Ordering::Relaxed);
        let (server, router) = (server.clone(), Arc::clone(&router));
        async move {
            Ok::<Response, std::convert::Infallible>(request::answer(server, &router, origin, request).await)
        }
    });
    let mut builder = auto::Builder::new(ConnectionExecutor { over });
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(timings.api_head_deadline)
        .max_buf_size(API_HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(timings.api_silence)
        .keep_alive_timeout(timings.api_silence)
        .max_concurrent_streams(API_STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(u32::try_from(API_HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(watched), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = leaving.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection ended");
    }
}

/// An open connection, counted as long as this lives.
struct ConnectionGuard(Server);

impl ConnectionGuard {
    fn new(server: Server) -> Self {
        server.connections.fetch_add(1, Ordering::Relaxed);
        Self(server)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Spawns what a connection needs, for as long as it lives.
#[derive(Clone)]
struct ConnectionExecutor {
    over: CancellationToken,
}

impl<F> hyper::rt::Executor<F> for ConnectionExecutor
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    fn execute(&self, future: F) {
        let over = self.over.clone();
        tokio::spawn(async move {
            let _ = over.run_until_cancelled(future).await;
        });
    }
}
