//! The client's end of a WebSocket that carries an archive.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, Stream, StreamExt as _};
use mill_model::Timings;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::{self, Message};

use super::error::{ClientError, Disconnect};
use super::exec::{Socket, open_socket};
use super::transport::Transport;
use crate::adoption::MirrorPass;
use crate::archives::{ArchiveAsk, ArchiveTold, PROTOCOL};

pub struct ArchiveSocket {
    socket: Socket,
    endpoint: String,
    keepalive: Duration,
}

impl ArchiveSocket {
    pub(super) async fn open(
        transport: &Transport,
        timings: &Timings,
        path: &str,
    ) -> Result<Self, ClientError> {
        let socket = open_socket(transport, timings, path, PROTOCOL).await?;
        Ok(Self { socket, endpoint: transport.to_string(), keepalive: timings.api_keepalive })
    }

    /// Sends an archive, and returns its length once the server has unpacked it. The inner error is that of a part.
    pub async fn send(
        self,
        mut parts: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<io::Result<u64>, ClientError> {
        let (mut sink, mut messages) = self.socket.split();
        let end =
            serde_json::to_string(&ArchiveAsk::End).map_err(|source| ClientError::Request { source })?;
        let send = async {
            loop {
                let (message, is_last) = match timeout(self.keepalive, parts.recv()).await {
                    Ok(Some(Ok(part))) => (Message::Binary(part), false),
                    Ok(Some(Err(error))) => return error,
                    Ok(None) => (Message::text(end.clone()), true),
                    Err(_) => (Message::Ping(Bytes::new()), false),
                };
                // A server that has closed has said why, and that is still to be read.
                if sink.send(message).await.is_err() || is_last {
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            error = send => Ok(Err(error)),
            told = last_word(&mut messages, &self.endpoint, None) => told.map(Ok),
        }
    }

    /// Has the node make a pass over a directory. Returns the bytes that all passes have copied.
    pub async fn mirror(&mut self, pass: MirrorPass) -> Result<u64, ClientError> {
        let text = serde_json::to_string(&pass).map_err(|source| ClientError::Request { source })?;
        // A server that has closed has said why, and that is still to be read.
        let _ = self.socket.send(Message::text(text)).await;
        last_word(&mut self.socket, &self.endpoint, None).await
    }

    /// Passes the parts of an archive on, and returns its length.
    pub async fn receive(mut self, parts: mpsc::Sender<Bytes>) -> Result<u64, ClientError> {
        last_word(&mut self.socket, &self.endpoint, Some(parts)).await
    }
}

async fn last_word(
    messages: &mut (impl Stream<Item = Result<Message, tungstenite::Error>> + Unpin),
    endpoint: &str,
    parts: Option<mpsc::Sender<Bytes>>,
) -> Result<u64, ClientError> {
    let cut = |source| ClientError::Cut { endpoint: endpoint.to_owned(), source };
    loop {
        match (messages.next().await, &parts) {
            // A receiver that has left has the end mark, or an error of its own.
            (Some(Ok(Message::Binary(part))), Some(parts)) => drop(parts.send(part).await),
            (Some(Ok(Message::Text(text))), _) => {
                return match serde_json::from_str(&text) {
                    Ok(ArchiveTold::Done { bytes }) => Ok(bytes.0),
                    Ok(ArchiveTold::Failed { error }) => Err(ClientError::Refused(Box::new(error))),
                    Err(source) => Err(ClientError::Garbled { endpoint: endpoint.to_owned(), source }),
                };
            }
            (Some(Err(source)), _) => return Err(cut(Disconnect::Socket(Box::new(source)))),
            (Some(Ok(Message::Close(_))) | None, _) => return Err(cut(Disconnect::Early)),
            (Some(Ok(_)), _) => {}
        }
    }
}
