//! Connections whose clients are watched: one that says nothing or takes nothing is cut.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// The time for which a client may take nothing of what it is owed.
#[derive(Debug)]
struct Stall {
    allowed: Duration,
    /// Running while the client takes nothing.
    running: Option<Pin<Box<Sleep>>>,
}

impl Stall {
    fn new(allowed: Duration) -> Self {
        Self { allowed, running: None }
    }

    /// Turns a write that doesn't get on into an error once it has taken too long.
    fn or_cut<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.running = None;
            return written;
        }
        let until = Instant::now() + self.allowed;
        let stall = self.running.get_or_insert_with(|| Box::pin(sleep_until(until)));
        match stall.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// A connection with an eye on its client: one that doesn't come to its first request, or takes nothing of what it is
/// owed, is cut.
pub struct WatchedStream<S> {
    stream: S,
    /// The first request has come. What follows is hyper's to watch.
    spoken: Arc<AtomicBool>,
    /// Until then it may be silent.
    silence: Pin<Box<Sleep>>,
    stall: Stall,
}

impl<S> WatchedStream<S> {
    /// `spoken` is set when the client's first request has come.
    pub fn new(stream: S, spoken: &Arc<AtomicBool>, silence: Duration, stalled_after: Duration) -> Self {
        let (spoken, silence) = (Arc::clone(spoken), Box::pin(sleep(silence)));
        Self { stream, spoken, silence, stall: Stall::new(stalled_after) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        let silent = read.is_pending() && !self.spoken.load(Ordering::Relaxed);
        if silent && self.silence.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.stall.or_cut(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.stall.or_cut(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.stall.or_cut(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(context);
        self.stall.or_cut(context, shut)
    }
}
