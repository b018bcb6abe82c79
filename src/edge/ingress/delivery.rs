//! Decides whether a client that is owed bytes still makes progress.
//!
//! # Why
//! - **A blocked write says little.** The kernel wakes a writer only when a third of its buffer is free, which takes a slow reader
//!   minutes. So acknowledged bytes count.
//! - **A client reopens its window only in large steps.** A player that has filled its buffer is silent while it plays. So the bytes
//!   that a client has taken buy it time. One that only holds a connection has taken next to none.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use mill_drivers_network::net::unacknowledged;
use mill_model::Timings;
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::server::TlsStream;

/// The slowest reader that is waited for while it empties its buffers: audio of 64 kbit/s.
const BYTES_PER_SECOND_MIN: u64 = 8000;

/// Looks at a blocked socket within one `api_stalled_after`. Progress is noticed only at a look.
const LOOKS_PER_STALL: u32 = 6;

/// A connection with or without TLS.
pub(super) trait Transport {
    fn socket(&self) -> &TcpStream;
}

impl Transport for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Transport for Box<TlsStream<TcpStream>> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// The terms on which a connection waits for its client.
pub(super) struct Patience<'a> {
    pub(super) timings: &'a Timings,
    /// True if other clients need the connection's place.
    pub(super) is_scarce: bool,
}

impl Patience<'_> {
    /// Returns the time for which a client may take nothing, after it has taken so many bytes.
    pub(super) fn after(&self, bytes: u64) -> Duration {
        self.timings.api_stalled_after + self.earned_by(bytes)
    }

    pub(super) fn earned_by(&self, bytes: u64) -> Duration {
        let most = if self.is_scarce { Duration::ZERO } else { self.timings.visitor_pause_max };
        Duration::from_secs(bytes / BYTES_PER_SECOND_MIN).min(most)
    }
}

#[derive(Debug, Default)]
pub(super) struct Delivery {
    written: u64,
    /// The bytes that the client had acknowledged at a look, and the time of the first look that saw as many.
    progress: Option<(u64, Instant)>,
    /// Runs while a write is blocked.
    look: Option<Pin<Box<Sleep>>>,
}

impl Delivery {
    pub(super) const fn count(&mut self, bytes: usize) {
        self.written += bytes as u64;
    }

    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    /// Turns a blocked write into an error once the client has stalled.
    pub(super) fn or_cut<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
        socket: &TcpStream,
        patience: &Patience<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.look = None;
            return written;
        }
        let interval = patience.timings.api_stalled_after / LOOKS_PER_STALL;
        while self.look.get_or_insert_with(|| Box::pin(sleep(interval))).as_mut().poll(context).is_ready() {
            self.look = None;
            if self.has_stalled(unacknowledged(socket), patience) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        Poll::Pending
    }

    /// Returns true while the client still takes the end of a response from the kernel. After a close, its next packet with data would
    /// reset the connection.
    pub(super) fn is_in_progress(&mut self, socket: &TcpStream, patience: &Patience<'_>) -> bool {
        let waiting = unacknowledged(socket);
        waiting > 0 && !self.has_stalled(waiting, patience)
    }

    fn has_stalled(&mut self, waiting: u64, patience: &Patience<'_>) -> bool {
        let acknowledged = self.written.saturating_sub(waiting);
        let now = Instant::now();
        let unchanged = self.progress.filter(|(before, _)| *before == acknowledged);
        let (_, since) = *self.progress.insert(unchanged.unwrap_or((acknowledged, now)));
        now.duration_since(since) >= patience.after(acknowledged)
    }
}
