//! A program run inside a container: the client's end of the WebSocket.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use mill_model::Timings;
use mill_model::limits::EXEC_MESSAGE_BYTES_MAX;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::call;
use super::error::{ClientError, Disconnect};
use super::transport::Transport;
use crate::exec::{ERRORS, ExecAsk, ExecTold, INPUT, OUTPUT, PROTOCOL, message};

pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Event of a program run by `exec`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecEvent {
    /// It wrote this.
    Output(Bytes),
    /// It wrote this to its errors.
    Errors(Bytes),
    /// The server says something.
    Told(ExecTold),
}

/// A program that runs, or is about to. Dropping it ends the program.
pub struct Exec {
    socket: Socket,
    /// Messages that the socket hasn't taken yet. The window limits them.
    unsent: VecDeque<Message>,
    endpoint: String,
    silence: std::time::Duration,
}

impl Exec {
    pub(super) async fn open(
        transport: &Transport,
        timings: &Timings,
        path: &str,
    ) -> Result<Self, ClientError> {
        let socket = open_socket(transport, timings, path, PROTOCOL).await?;
        Ok(Self {
            socket,
            unsent: VecDeque::new(),
            endpoint: transport.to_string(),
            silence: timings.api_silence,
        })
    }

    /// Says something. That it can't be heard any more is told by [`Self::next`], after all that was said before.
    ///
    /// # Errors
    /// It can't be written down.
    pub async fn ask(&mut self, ask: &ExecAsk) -> Result<(), ClientError> {
        let text = serde_json::to_string(ask).map_err(|source| ClientError::Request { source })?;
        self.send(Message::text(text)).await;
        Ok(())
    }

    /// Sends some bytes for the program to read. No more may be on their way than
    /// [`mill_model::limits::EXEC_WINDOW_BYTES`].
    pub async fn input(&mut self, bytes: &[u8]) {
        self.send(Message::binary(message(INPUT, bytes))).await;
    }

    /// Never waits for the socket: the server may be waiting to send too, and then neither would read. [`Self::next`] sends the rest.
    async fn send(&mut self, message: Message) {
        self.unsent.push_back(message);
        poll_fn(|context| {
            self.send_some(context);
            Poll::Ready(())
        })
        .await;
    }

    /// Errors are ignored. A server that has closed has said its last word before, and that is still to be read.
    fn send_some(&mut self, context: &mut Context<'_>) {
        while !self.unsent.is_empty() && self.socket.poll_ready_unpin(context).is_ready() {
            let _ = self.unsent.pop_front().map(|message| self.socket.start_send_unpin(message));
        }
        let _ = self.socket.poll_flush_unpin(context);
    }

    /// Returns the next event. The future may be dropped at any time without losing anything.
    ///
    /// # Errors
    /// The connection was cut, or the data received isn't Mill's.
    pub async fn next(&mut self) -> Result<ExecEvent, ClientError> {
        loop {
            let silence = self.silence;
            let next = poll_fn(|context| {
                self.send_some(context);
                self.socket.poll_next_unpin(context)
            });
            let next = timeout(silence, next).await;
            let message = match next {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(source))) => return Err(self.cut(Disconnect::Socket(Box::new(source)))),
                Ok(None) => return Err(self.cut(Disconnect::Early)),
                Err(_) => return Err(self.cut(Disconnect::Silent(self.silence))),
            };
            match message {
                Message::Text(text) => {
                    let garbled = |source| ClientError::Garbled { endpoint: self.endpoint.clone(), source };
                    return serde_json::from_str(&text).map(ExecEvent::Told).map_err(garbled);
                }
                Message::Binary(mut bytes) => match bytes.first() {
                    Some(&OUTPUT) => return Ok(ExecEvent::Output(bytes.split_off(1))),
                    Some(&ERRORS) => return Ok(ExecEvent::Errors(bytes.split_off(1))),
                    // A stream of a later version.
                    _ => {}
                },
                Message::Close(_) => return Err(self.cut(Disconnect::Early)),
                // Answered by the socket itself.
                Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
            }
        }
    }

    fn cut(&self, source: Disconnect) -> ClientError {
        ClientError::Cut { endpoint: self.endpoint.clone(), source }
    }
}

pub(super) async fn open_socket(
    transport: &Transport,
    timings: &Timings,
    path: &str,
    protocol: &'static str,
) -> Result<Socket, ClientError> {
    let after = timings.api_read_deadline;
    let stream = timeout(after, call::upgrade(transport, timings, path, protocol))
        .await
        .map_err(|_| ClientError::Deadline { endpoint: transport.to_string(), after })??;
    let config = WebSocketConfig::default()
        .max_message_size(Some(EXEC_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(EXEC_MESSAGE_BYTES_MAX));
    Ok(WebSocketStream::from_raw_socket(TokioIo::new(stream), Role::Client, Some(config)).await)
}
