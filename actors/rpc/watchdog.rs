//! Ends a connection between nodes on which nothing arrives.
//!
//! # Why
//! The keep-alive timeout of HTTP/2 is fixed when a connection opens. A short one cuts all connections of an overloaded
//! leader, whose TLS handshakes then add to its load. So HTTP/2 only sends the pings, and this timeout follows the load.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

/// The keep-alive timeout for HTTP/2. It is longer than a watchdog ever waits.
pub(super) const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Watchdog<S> {
    stream: S,
    /// Longest silence without congestion.
    timeout: Duration,
    congestion_factor: watch::Receiver<u32>,
    last_read: Instant,
    timer: Pin<Box<Sleep>>,
}

impl<S> Watchdog<S> {
    pub(super) fn new(stream: S, timeout: Duration, congestion_factor: watch::Receiver<u32>) -> Self {
        Self {
            stream,
            timeout,
            congestion_factor,
            last_read: Instant::now(),
            timer: Box::pin(sleep(timeout)),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watchdog<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(context, buffer) {
            self.last_read = Instant::now();
            return Poll::Ready(read);
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            let deadline = self.last_read + self.timeout * *self.congestion_factor.borrow();
            if deadline <= Instant::now() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            // The factor may fall before the deadline.
            let next_check = deadline.min(Instant::now() + self.timeout);
            self.timer.as_mut().reset(next_check);
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watchdog<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(4);

    #[tokio::test(start_paused = true)]
    async fn silent_connection_ends_after_the_timeout_times_the_congestion_factor() {
        for factor in [1, 5] {
            let (ours, mut theirs) = duplex(1);
            let congestion = watch::Sender::new(1);
            let mut stream = Watchdog::new(ours, TIMEOUT, congestion.subscribe());
            sleep(TIMEOUT / 2).await;
            theirs.write_u8(7).await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), 7);
            congestion.send_replace(factor);
            let start = Instant::now();
            assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert_eq!(start.elapsed(), TIMEOUT * factor);
        }
    }
}
