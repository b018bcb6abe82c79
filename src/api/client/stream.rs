//! Streams that go on where they were cut.

use std::marker::PhantomData;
use std::sync::Arc;

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use mill_model::Timings;
use mill_model::limits::API_EVENT_BYTES_MAX;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::call;
use super::error::{ClientError, Disconnect};
use super::transport::{Sender, Transport};
use crate::error::ApiError;
use crate::logs::{LogChunk, LogLine};
use crate::sse::{self, Reader, Reset};

/// An item of a stream.
pub trait StreamItem: Sized {
    /// The content types of streams that have such items.
    const ACCEPT: &'static str = sse::CONTENT_TYPE;

    /// Reads an item.
    ///
    /// # Errors
    /// The event holds something else.
    fn read(event: sse::Event) -> serde_json::Result<Self>;
}

impl<T: DeserializeOwned> StreamItem for T {
    fn read(event: sse::Event) -> serde_json::Result<Self> {
        serde_json::from_str(&event.data)
    }
}

impl StreamItem for LogChunk {
    const ACCEPT: &'static str = "application/vnd.mill.event-stream, text/event-stream;q=0.5";

    fn read(event: sse::Event) -> serde_json::Result<Self> {
        let line: LogLine = serde_json::from_str(&event.data)?;
        Ok(match event.bytes {
            Some(bytes) => Self { head: line, bytes: bytes.into() },
            // From a server that doesn't know this representation.
            None => line.into(),
        })
    }
}

#[derive(Debug)]
pub enum StreamEvent<T> {
    /// The next item.
    Item(T),
    /// The connection was lost. The next call tries to get it back; what is missing then, the server says.
    Lost { why: ClientError },
    /// Something is missing: the server has forgotten what came after the last item. What follows goes on later.
    Reset(Reset),
    /// The stream is complete.
    End,
}

/// A stream of items. Dropping it closes the connection.
pub struct EventStream<T> {
    transport: Arc<Transport>,
    timings: Arc<Timings>,
    path: String,
    last_id: String,
    open: Option<Open>,
    lost: Option<Outage>,
    ended: bool,
    item: PhantomData<fn() -> T>,
}

/// A connection with its reader: both end together, since half an event of a lost one is worth nothing.
struct Open {
    since: Instant,
    _sender: Sender,
    body: Incoming,
    reader: Reader,
}

/// Counts from the last item or the last connection that held, not from the last connection: a server that accepts
/// and hangs up must not be asked for ever.
struct Outage {
    since: Instant,
    attempts: u32,
}

impl<T: StreamItem> EventStream<T> {
    pub(super) async fn open(
        transport: Arc<Transport>,
        timings: Arc<Timings>,
        path: String,
        last_id: String,
    ) -> Result<Self, ClientError> {
        let mut follow = Self {
            transport,
            timings,
            path,
            last_id,
            open: None,
            lost: None,
            ended: false,
            item: PhantomData,
        };
        follow.connect().await?;
        Ok(follow)
    }

    /// The id of the last event that came: where another stream goes on.
    pub fn last_id(&self) -> &str {
        &self.last_id
    }

    /// The next item. After a [`StreamEvent::Lost`] it connects again, with pauses, and gives up with the error of the
    /// last attempt after [`Timings::api_reconnect_for`]. May be dropped at any time without losing an item.
    ///
    /// # Errors
    /// The server ended the stream with an error, sent what can't be read, or can't be found again.
    pub async fn next(&mut self) -> Result<StreamEvent<T>, ClientError> {
        loop {
            if self.ended {
                return Ok(StreamEvent::End);
            }
            let Some(open) = &mut self.open else {
                self.reconnect().await?;
                continue;
            };
            if let Some(event) = open.reader.pop() {
                return self.take(event);
            }
            let silence = self.timings.api_silence;
            let cut = match timeout(silence, open.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    let Ok(data) = frame.into_data() else { continue };
                    match open.reader.push(&data) {
                        Ok(()) => continue,
                        Err(source) => {
                            return Err(ClientError::Endless {
                                endpoint: self.transport.to_string(),
                                source,
                            });
                        }
                    }
                }
                Ok(Some(Err(source))) => Disconnect::Broken(source),
                Ok(None) => Disconnect::Early,
                Err(_) => Disconnect::Silent(silence),
            };
            if open.since.elapsed() >= silence {
                self.lost = None;
            }
            self.open = None;
            return Ok(StreamEvent::Lost { why: self.cut(cut) });
        }
    }

    fn take(&mut self, mut event: sse::Event) -> Result<StreamEvent<T>, ClientError> {
        let garbled = |source| ClientError::Garbled { endpoint: self.transport.to_string(), source };
        match event.name.as_str() {
            sse::END => {
                self.ended = true;
                self.open = None;
                Ok(StreamEvent::End)
            }
            sse::ERROR => {
                let error: ApiError = serde_json::from_str(&event.data).map_err(garbled)?;
                self.ended = true;
                self.open = None;
                Err(ClientError::Refused(Box::new(error)))
            }
            sse::RESET => Ok(StreamEvent::Reset(serde_json::from_str(&event.data).map_err(garbled)?)),
            _ => {
                let id = event.id.take();
                let item = T::read(event).map_err(garbled)?;
                self.lost = None;
                if let Some(id) = id {
                    self.last_id = id;
                }
                Ok(StreamEvent::Item(item))
            }
        }
    }

    async fn reconnect(&mut self) -> Result<(), ClientError> {
        let lost = self.lost.get_or_insert_with(|| Outage { since: Instant::now(), attempts: 0 });
        lost.attempts = lost.attempts.saturating_add(1);
        let since = lost.since;
        sleep(self.timings.reconnect_delay(lost.attempts)).await;
        let given_up = since.elapsed() >= self.timings.api_reconnect_for;
        match self.connect().await {
            Err(error) if given_up || !error.is_transient() => Err(error),
            Ok(()) if given_up => Err(self.cut(Disconnect::Unsteady)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn cut(&self, source: Disconnect) -> ClientError {
        ClientError::Cut { endpoint: self.transport.to_string(), source }
    }

    async fn connect(&mut self) -> Result<(), ClientError> {
        let request = call::Request {
            stream: Some(call::StreamRequest { accept: T::ACCEPT, last_event_id: &self.last_id }),
            ..call::Request::get(&self.path)
        };
        let after = self.timings.api_read_deadline;
        let (sender, body) = timeout(after, call::open(&self.transport, &self.timings, &request))
            .await
            .map_err(|_| ClientError::Deadline { endpoint: self.transport.to_string(), after })??;
        self.open = Some(Open {
            since: Instant::now(),
            _sender: sender,
            body,
            reader: Reader::new(API_EVENT_BYTES_MAX),
        });
        Ok(())
    }
}
