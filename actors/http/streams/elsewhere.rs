//! Reads the output of programs on other nodes, by the same route that users call.
//!
//! A node that doesn't answer leaves a gap, and a line reports the gap in its place. A client that follows gets this
//! line once. The output continues when the node is back, from the last line that was received.

use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use mill_api::client::StreamEvent;
use mill_api::logs::{LogChunk, LogQuery, LogStream};
use mill_api::{Api, ApiError, ClientError};
use mill_drivers_telemetry::logs::{Chunk, LogError, Stream};
use mill_model::{AllocId, Incarnation, NodeId};
use tokio::time::sleep;

use super::merge::Cursor;
use crate::server::Server;

/// Output of an alloc that another node has, and what is needed to ask for more.
struct Elsewhere {
    server: Server,
    api: Result<Api, ApiError>,
    alloc: AllocId,
    query: LogQuery,
    /// The last event that came.
    after: String,
    open: Option<mill_api::client::EventStream<LogChunk>>,
    attempts: u32,
    is_over: bool,
}

/// Output as `query` asks for it, which names the alloc; `from`: from there on.
pub(super) fn output(
    server: &Server,
    node: NodeId,
    alloc: &AllocId,
    query: LogQuery,
    from: Option<&Cursor>,
) -> BoxStream<'static, Result<Chunk, LogError>> {
    let state = Elsewhere {
        api: server.api_of(node),
        server: server.clone(),
        alloc: alloc.clone(),
        query,
        after: from.map_or_else(String::new, |from| from.within(alloc).to_string()),
        open: None,
        attempts: 0,
        is_over: false,
    };
    unfold(state, |mut state| async move { state.next().await.map(|chunk| (Ok(chunk), state)) }).boxed()
}

impl Elsewhere {
    async fn next(&mut self) -> Option<Chunk> {
        while !self.is_over {
            let heard = match (&mut self.open, &self.api) {
                (Some(open), _) => open.next().await,
                (None, Ok(api)) => match api.output(&self.query, self.after.clone()).await {
                    Ok(open) => {
                        self.open = Some(open);
                        continue;
                    }
                    Err(error) => Err(error),
                },
                (None, Err(refused)) => Err(ClientError::Refused(Box::new(refused.clone()))),
            };
            match heard {
                Ok(StreamEvent::Item(chunk)) => {
                    self.attempts = 0;
                    return Some(read(chunk));
                }
                Ok(StreamEvent::Reset(reset)) => return Some(self.gap(&reset.message)),
                // The next look tries to get it back.
                Ok(StreamEvent::Lost { .. }) => {}
                Ok(StreamEvent::End) => self.is_over = true,
                Err(error) => {
                    if let Some(gap) = self.failed(&error).await {
                        return Some(gap);
                    }
                }
            }
        }
        None
    }

    /// Returns the line that reports a failure, only once. If the client follows, the request is retried.
    async fn failed(&mut self, error: &ClientError) -> Option<Chunk> {
        if let Some(open) = self.open.take() {
            open.last_id().clone_into(&mut self.after);
        }
        self.attempts = self.attempts.saturating_add(1);
        self.is_over = !self.query.follow || self.query.until.is_some_and(|until| until <= self.server.now());
        if self.attempts == 1 {
            let why = match error {
                ClientError::Refused(refused) => refused.message.clone(),
                other => other.to_string(),
            };
            return Some(self.gap(&format!("its log can't be read: {why}")));
        }
        sleep(self.server.timings.reconnect_delay(self.attempts)).await;
        let node = self.server.cluster().allocs.get(&self.alloc).map(|alloc| alloc.node);
        match node {
            Some(node) => self.api = self.server.api_of(node),
            None => self.is_over = true,
        }
        None
    }

    fn gap(&self, text: &str) -> Chunk {
        let stream = match self.query.stream.unwrap_or_default() {
            LogStream::Stdout => Stream::Stdout,
            LogStream::Stderr => Stream::Stderr,
        };
        Chunk {
            at: self.server.now(),
            alloc: self.alloc.clone(),
            incarnation: Incarnation(u32::MAX),
            stream,
            bytes: format!("[mill: {text}]\n").into(),
            missing: Some(0),
        }
    }
}

fn read(LogChunk { head, bytes }: LogChunk) -> Chunk {
    let stream = match head.stream {
        LogStream::Stdout => Stream::Stdout,
        LogStream::Stderr => Stream::Stderr,
    };
    let missing = head.missing.then(|| head.missing_bytes.unwrap_or_default());
    Chunk { at: head.at, alloc: head.alloc, incarnation: head.incarnation, stream, bytes, missing }
}
