//! Carries a byte stream over a gRPC call between two nodes. The API of another node is reached this way.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use mill_model::NodeId;
use mill_rpc::v1;
use mill_rpc::v1::api_client::ApiClient;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;
use tokio_util::sync::PollSender;
use tonic::Status;

use super::Peers;

/// Bytes in one part: a few of them are on their way at a time, of which a terminal and a log want little.
const PART_BYTES_MAX: usize = 64 << 10;

/// Parts that wait for the line.
pub const PARTS_WAITING: usize = 4;

/// Bytes both ways, over a call between nodes.
pub struct GrpcStream {
    heard: StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>,
    said: PollSender<Bytes>,
}

impl GrpcStream {
    pub fn new(
        heard: impl futures::Stream<Item = Result<Bytes, Status>> + Send + 'static,
        said: mpsc::Sender<Bytes>,
    ) -> Self {
        let heard = heard.map(|part| part.map_err(io::Error::other)).boxed();
        Self { heard: StreamReader::new(heard), said: PollSender::new(said) }
    }

    pub async fn dial(peers: Peers, node: NodeId) -> io::Result<Self> {
        let channel = peers.to(node).map_err(io::Error::other)?;
        let (said, out) = mpsc::channel(PARTS_WAITING);
        let out = ReceiverStream::new(out).map(|part| v1::ConverseRequest { part });
        let heard = ApiClient::new(channel).converse(out).await.map_err(io::Error::other)?.into_inner();
        Ok(Self::new(heard.map(|heard| heard.map(|v1::ConverseResponse { part }| part)), said))
    }
}

impl AsyncRead for GrpcStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.heard).poll_read(context, buffer)
    }
}

impl AsyncWrite for GrpcStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.said.poll_reserve(context)).map_err(gone)?;
        let part = bytes.get(..PART_BYTES_MAX).unwrap_or(bytes);
        self.said.send_item(Bytes::copy_from_slice(part)).map_err(gone)?;
        Poll::Ready(Ok(part.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.said.close();
        Poll::Ready(Ok(()))
    }
}
