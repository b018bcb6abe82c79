//! A visitor's connection, as pingora takes it: it knows where it comes from, and is cut when the visitor owes something
//! for too long.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use mill_model::Timings;
use mill_model::limits::INGRESS_HEAD_BYTES_MAX;
use pingora_core::protocols::raw_connect::ProxyDigest;
use pingora_core::protocols::tls::SslDigest;
use pingora_core::protocols::{
    ALPN, GetProxyDigest, GetSocketDigest, GetTimingDigest, Peek, Shutdown, SocketDigest, Ssl, TimingDigest,
    UniqueID, UniqueIDType,
};
use pingora_http::ResponseHeader;
use pingora_proxy::Session;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::Scheme;
use super::data_frames::DataFrames;
use super::delivery::{Delivery, Patience, Transport};
use super::origin::Origin;
use super::places::{Place, Use};
use super::request_line::RequestLine;

/// First bytes of HTTP/2 on a connection without TLS (RFC 9113 §3.4).
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const HEAD_TOO_LONG: &[u8] =
    b"HTTP/1.1 431 Request Header Fields Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// Bytes that are sent together. Pingora writes a response's head and its body apart.
const SENT_TOGETHER: usize = 16 << 10;

/// Tells pingora that a connection has TLS. It reads nothing else of it.
static HAS_TLS: LazyLock<Arc<SslDigest>> =
    LazyLock::new(|| Arc::new(SslDigest::new("", "", None, None, vec![])));

/// A connection, as its requests know it.
#[derive(Debug)]
pub(super) struct Visitor {
    pub(super) origin: Origin,
    /// The protocol of the port that it came to.
    pub(super) scheme: Scheme,
    /// True if it is a trusted proxy, whose requests name their own visitors.
    pub(super) is_proxy: bool,
    /// `None` until the connection is served.
    pub(super) ends: Option<Ends>,
    place: Place,
    has_spoken: AtomicBool,
    /// True once the ingress wants the connection to end.
    is_parting: AtomicBool,
    /// Bytes of the next request's head that have come.
    head_bytes: AtomicUsize,
    /// Requests that aren't answered to the end.
    open: AtomicUsize,
    /// Those of them whose body is still on its way.
    uploads: AtomicUsize,
    /// Bytes of request bodies that have gone on to replicas.
    forwarded: AtomicU64,
    /// True if the last request ended before its body did.
    has_unread_body: AtomicBool,
    /// The socket of such a connection, once the proxy has dropped it.
    unfinished: OnceLock<OwnedFd>,
}

/// The addresses of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) own: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Visitor {
    pub(super) fn new(origin: Origin, scheme: Scheme, is_proxy: bool, place: Place) -> Self {
        let (has_spoken, is_parting) = Default::default();
        let (head_bytes, open, uploads) = Default::default();
        Self {
            origin,
            scheme,
            is_proxy,
            ends: None,
            place,
            has_spoken,
            is_parting,
            head_bytes,
            open,
            uploads,
            forwarded: AtomicU64::new(0),
            has_unread_body: AtomicBool::new(false),
            unfinished: OnceLock::new(),
        }
    }

    /// Has the connection end once it is unused.
    pub(super) fn part(&self) {
        self.is_parting.store(true, Ordering::Relaxed);
    }

    pub(super) fn patience<'a>(&self, timings: &'a Timings) -> Patience<'a> {
        Patience { timings, is_scarce: self.place.client.places().are_scarce() }
    }

    /// Returns the time for which an HTTP/2 stream may be blocked after so many bytes. Beside others, it may wait for their turns.
    pub(super) fn stream_patience(&self, timings: &Timings, sent: u64) -> Duration {
        let is_alone = self.open.load(Ordering::Relaxed) <= 1;
        self.patience(timings).after(if is_alone { sent } else { u64::MAX })
    }

    /// Returns the socket of a connection that has ended while its client was uploading.
    pub(super) fn unfinished_upload(&self) -> Option<OwnedFd> {
        self.unfinished.get()?.try_clone().ok()
    }

    fn has_spoken(&self) -> bool {
        self.has_spoken.load(Ordering::Relaxed)
    }

    /// The visitor whose request this is.
    pub(super) fn of(session: &Session) -> Option<&Arc<Self>> {
        session.digest()?.proxy_digest.as_ref()?.user_data.as_ref()?.downcast_ref()
    }
}

/// An open request of a visitor.
#[derive(Debug)]
pub(super) struct OpenRequest {
    visitor: Arc<Visitor>,
    is_uploading: bool,
    _place: Place,
}

impl OpenRequest {
    /// `behind` is the origin that a proxy names. `None`: that client has too many requests already.
    pub(super) fn new(visitor: &Arc<Visitor>, behind: Option<&Origin>, is_uploading: bool) -> Option<Self> {
        visitor.has_spoken.store(true, Ordering::Relaxed);
        visitor.head_bytes.store(0, Ordering::Relaxed);
        let client = &visitor.place.client;
        let place = match behind.filter(|origin| origin.address != visitor.origin.address) {
            Some(origin) => client.places().client(origin.address).take(Use::Request, false),
            None => Arc::clone(client).take(Use::Request, visitor.is_proxy),
        }?;
        visitor.open.fetch_add(1, Ordering::Relaxed);
        visitor.uploads.fetch_add(usize::from(is_uploading), Ordering::Relaxed);
        Some(Self { visitor: Arc::clone(visitor), is_uploading, _place: place })
    }

    pub(super) fn count_forwarded(&self, bytes: u64) {
        self.visitor.forwarded.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Remembers that the whole body has come.
    pub(super) fn end_upload(&mut self) {
        if std::mem::take(&mut self.is_uploading) {
            self.visitor.uploads.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.visitor.has_unread_body.store(self.is_uploading, Ordering::Relaxed);
        self.end_upload();
        self.visitor.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A visitor's connection.
#[derive(Debug)]
pub(super) struct VisitorStream<S: Transport> {
    stream: S,
    /// The protocol that the visitor chose by TLS.
    chosen: Option<ALPN>,
    visitor: Arc<Visitor>,
    digest: Arc<ProxyDigest>,
    timings: Arc<Timings>,
    /// Bytes that were looked at and are still to be read.
    peeked: Vec<u8>,
    request_line: RequestLine,
    /// Bytes that wait for more, or for the end of the answer.
    unsent: Vec<u8>,
    is_http2: bool,
    frames: DataFrames,
    /// The last time at which bytes went either way.
    active: Instant,
    /// The time at which the next request's head began.
    head_begun: Instant,
    /// Fires when the connection has to be looked at again.
    watch: Pin<Box<Sleep>>,
    /// True once `watch` is set for a connection that has to end.
    is_parting: bool,
    delivery: Delivery,
}

impl<S: Transport> VisitorStream<S> {
    /// `chosen`: the protocol that the visitor chose by TLS.
    pub(super) fn new(
        stream: S,
        chosen: Option<ALPN>,
        visitor: Arc<Visitor>,
        timings: &Arc<Timings>,
    ) -> io::Result<Self> {
        // Pingora gives requests the data of their connection by this digest alone.
        let response = ResponseHeader::build(StatusCode::OK, Some(0)).map_err(io::Error::other)?;
        let digest = ProxyDigest::new(Box::new(response), Some(Box::new(Arc::clone(&visitor))));
        let now = Instant::now();
        Ok(Self {
            stream,
            is_http2: chosen == Some(ALPN::H2),
            frames: DataFrames::new(),
            chosen,
            visitor,
            digest: Arc::new(digest),
            timings: Arc::clone(timings),
            peeked: vec![],
            request_line: RequestLine::Method,
            unsent: vec![],
            active: now,
            head_begun: now,
            watch: Box::pin(sleep(timings.api_head_deadline)),
            is_parting: false,
            delivery: Delivery::default(),
        })
    }

    /// The time at which the connection is cut if nothing comes. `None`: its visitor waits for an answer.
    fn ends_at(&self) -> Option<Instant> {
        let (visitor, timings) = (&self.visitor, &self.timings);
        let open = visitor.open.load(Ordering::Relaxed);
        if open > 0 {
            let all_upload = visitor.uploads.load(Ordering::Relaxed) == open;
            let waits_for_replica = self.frames.received > visitor.forwarded.load(Ordering::Relaxed)
                && !visitor.place.client.places().are_scarce();
            return (all_upload && !waits_for_replica).then(|| self.active + timings.visitor_upload_stalled);
        }
        Some(match visitor.head_bytes.load(Ordering::Relaxed) {
            0 if self.is_parting && self.unsent.is_empty() => self.active + timings.visitor_parting,
            0 if !visitor.place.client.places().are_scarce() && visitor.has_spoken() => {
                // A client that plays from its own buffer still sends window updates, which would meet a closed socket.
                let buffered = if self.is_http2 { self.delivery.written() } else { 0 };
                self.active + timings.visitor_idle + visitor.patience(timings).earned_by(buffered)
            }
            0 if visitor.has_spoken() => self.active + timings.api_head_deadline,
            _ => self.head_begun + timings.api_head_deadline,
        })
    }

    /// Fails once the visitor has owed something for too long.
    fn or_cut(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_parting && self.visitor.is_parting.load(Ordering::Relaxed) {
            self.is_parting = true;
            self.watch.as_mut().reset(Instant::now() + self.timings.visitor_parting);
        }
        while self.watch.as_mut().poll(context).is_ready() {
            let (now, timings) = (Instant::now(), &self.timings);
            // What the visitor owes may change before its end.
            let look =
                now + if self.is_parting { timings.visitor_parting } else { timings.api_head_deadline };
            match self.ends_at() {
                Some(end) if end <= now => {
                    if !self.delivery.is_in_progress(self.stream.socket(), &self.visitor.patience(timings)) {
                        return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                    }
                    self.watch.as_mut().reset(look);
                }
                end => self.watch.as_mut().reset(end.map_or(look, |end| end.min(look))),
            }
        }
        Poll::Pending
    }

    /// Fails a blocked write once the visitor has taken nothing for too long.
    fn or_stalled<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.delivery.or_cut(context, written, self.stream.socket(), &self.visitor.patience(&self.timings))
    }

    /// Takes note of bytes that came, and returns their replacement if they need one. Fails if a request's head is too long.
    fn hear(&mut self, bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let count = bytes.len();
        self.active = Instant::now();
        if self.is_http2 {
            self.frames.scan(bytes);
        }
        if self.is_http2 || self.visitor.open.load(Ordering::Relaxed) > 0 {
            return Ok(None);
        }
        let before = self.visitor.head_bytes.fetch_add(count, Ordering::Relaxed);
        if before == 0 && self.visitor.has_spoken() {
            self.head_begun = self.active;
            self.request_line = RequestLine::Method;
        }
        if before + count > INGRESS_HEAD_BYTES_MAX {
            self.unsent.extend_from_slice(HEAD_TOO_LONG);
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(self.request_line.escape(bytes))
    }
}

impl<S: Transport> Drop for VisitorStream<S> {
    fn drop(&mut self) {
        if !self.is_http2
            && (self.visitor.has_unread_body.load(Ordering::Relaxed)
                || self.visitor.uploads.load(Ordering::Relaxed) > 0)
            && let Ok(socket) = self.stream.socket().as_fd().try_clone_to_owned()
        {
            self.visitor.unfinished.get_or_init(|| socket);
        }
    }
}

impl<S: Transport + AsyncRead + AsyncWrite + Unpin> AsyncRead for VisitorStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.peeked.is_empty() {
            let count = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(self.peeked.get(..count).unwrap_or_default());
            self.peeked.drain(..count);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        if Pin::new(&mut self.stream).poll_read(context, buffer)?.is_ready() {
            let Some(escaped) = self.hear(buffer.filled().get(before..).unwrap_or_default())? else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(before);
            self.peeked = escaped;
            return self.poll_read(context, buffer);
        }
        // The rest of an answer may take a while.
        if let Poll::Ready(sent) = self.poll_send(context) {
            sent?;
        }
        self.or_cut(context)
    }
}

impl<S: Transport + AsyncWrite + Unpin> VisitorStream<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let written = Pin::new(&mut self.stream).poll_write(context, &self.unsent);
            let written = ready!(self.or_stalled(context, written))?;
            self.active = Instant::now();
            self.delivery.count(written);
            match written {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                all if all == self.unsent.len() => self.unsent = vec![],
                part => drop(self.unsent.drain(..part)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Transport + AsyncWrite + Unpin> AsyncWrite for VisitorStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.unsent.len() + bytes.len() <= SENT_TOGETHER {
            self.unsent.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(self.poll_send(context))?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.active = Instant::now();
        self.or_stalled(context, written).map_ok(|count| {
            self.delivery.count(count);
            count
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.or_stalled(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        let shut = Pin::new(&mut self.stream).poll_shutdown(context);
        self.or_stalled(context, shut)
    }
}

#[tonic::async_trait]
impl<S: Transport + AsyncRead + AsyncWrite + Unpin + Send> Peek for VisitorStream<S> {
    /// Pingora looks for HTTP/2's first bytes. Only a visitor who sends them is waited for.
    async fn try_peek(&mut self, wanted: &mut [u8]) -> io::Result<bool> {
        let mut seen = vec![];
        while seen.len() < wanted.len() && HTTP2_PREFACE.starts_with(&seen) {
            if self.read_buf(&mut seen).await? == 0 {
                break;
            }
        }
        wanted.iter_mut().zip(&seen).for_each(|(wanted, seen)| *wanted = *seen);
        self.is_http2 = seen.starts_with(HTTP2_PREFACE);
        seen.append(&mut self.peeked);
        if self.is_http2 {
            self.frames = DataFrames::new();
            self.frames.scan(&seen);
        }
        self.peeked = seen;
        Ok(true)
    }
}

#[tonic::async_trait]
impl<S: Transport + AsyncWrite + Unpin + Send> Shutdown for VisitorStream<S> {
    async fn shutdown(&mut self) {
        // The visitor may have left already.
        let _ = AsyncWriteExt::shutdown(self).await;
    }
}

impl<S: Transport> Ssl for VisitorStream<S> {
    fn get_ssl_digest(&self) -> Option<Arc<SslDigest>> {
        (self.visitor.scheme == Scheme::Https).then(|| Arc::clone(&HAS_TLS))
    }

    fn selected_alpn_proto(&self) -> Option<ALPN> {
        self.chosen.clone()
    }
}

impl<S: Transport> UniqueID for VisitorStream<S> {
    fn id(&self) -> UniqueIDType {
        // It is asked for connections to replicas alone.
        0
    }
}

impl<S: Transport> GetProxyDigest for VisitorStream<S> {
    fn get_proxy_digest(&self) -> Option<Arc<ProxyDigest>> {
        Some(Arc::clone(&self.digest))
    }
}

impl<S: Transport> GetSocketDigest for VisitorStream<S> {
    fn get_socket_digest(&self) -> Option<Arc<SocketDigest>> {
        None
    }
}

impl<S: Transport> GetTimingDigest for VisitorStream<S> {
    fn get_timing_digest(&self) -> Vec<Option<TimingDigest>> {
        vec![]
    }
}
