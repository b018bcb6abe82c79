//! Copies between two TCP connections, with splice(2) while one of them streams.
//!
//! # Why
//! - **Small messages use a buffer.** That takes fewer system calls.
//! - **Each thread has one pipe,** so connections need no further descriptors. The pipe is empty whenever its task waits.

use std::cell::Cell;
use std::io::{self, PipeReader, PipeWriter, Read as _};

use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// Size of the buffer for each direction, as in nginx and HAProxy. Tokio's 8 KiB take twice the system calls, and a
/// larger one would add to the memory of every idle connection.
const BUFFER_BYTES: usize = 16 << 10;

/// Bytes of one splice. A connection whose receiver stalls holds up to this much.
const SPLICE_BYTES_MAX: usize = 256 << 10;

/// Splices in a row, after which the thread's other connections get their turn.
const SPLICES_PER_TURN: usize = 8;

thread_local! {
    static EMPTY_PIPE: Cell<Option<(PipeReader, PipeWriter)>> = const { Cell::new(None) };
}

/// Returns when both directions have ended, or one has failed.
pub(super) async fn relay(first: &mut TcpStream, second: &mut TcpStream) -> io::Result<()> {
    let (from_first, to_first) = first.split();
    let (from_second, to_second) = second.split();
    tokio::try_join!(copy(from_first, to_second), copy(from_second, to_first)).map(drop)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        if buffer.len() >= BUFFER_BYTES {
            let unsent = splice_available(from.as_ref(), to.as_ref())?;
            to.write_all(&unsent).await?;
            tokio::task::yield_now().await;
        }
        buffer.clear();
    }
    to.shutdown().await
}

/// Moves bytes without waiting. Returns those that were received but couldn't be sent.
///
/// An error drops the pipe, so its content can't reach another connection.
fn splice_available(from: &TcpStream, to: &TcpStream) -> io::Result<Vec<u8>> {
    let mut unsent = vec![];
    // Without descriptors for a pipe, everything goes through the buffer.
    let Some((mut reader, writer)) = EMPTY_PIPE.take().or_else(new_pipe) else { return Ok(unsent) };
    for _ in 0..SPLICES_PER_TURN {
        let received =
            unless_blocked(splice(from, None, &writer, None, SPLICE_BYTES_MAX, SpliceFlags::NONBLOCK))?;
        if received == 0 {
            break;
        }
        let sent = unless_blocked(splice(&reader, None, to, None, received, SpliceFlags::NONBLOCK))?;
        if sent < received {
            unsent.resize(received - sent, 0);
            reader.read_exact(&mut unsent)?;
            break;
        }
    }
    EMPTY_PIPE.set(Some((reader, writer)));
    Ok(unsent)
}

fn new_pipe() -> Option<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe().ok()?;
    // The default size works too, with more system calls.
    let _ = fcntl_setpipe_size(&writer, SPLICE_BYTES_MAX);
    Some((reader, writer))
}

fn unless_blocked(count: Result<usize, Errno>) -> io::Result<usize> {
    match count {
        Err(Errno::AGAIN | Errno::INTR) => Ok(0),
        count => Ok(count?),
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt;
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    /// Streams through a relay whose small send buffer leaves bytes in the pipe. The receiver leaves after `wanted` bytes.
    async fn stream(seed: u32, wanted: usize) {
        let (mut sender, mut inbound) = pair().await;
        let (mut outbound, receiver) = pair().await;
        sockopt::set_socket_send_buffer_size(&outbound, 64 << 10).unwrap();
        let sent: Vec<u8> = (0..500_000).flat_map(|number: u32| (number * seed).to_be_bytes()).collect();
        let expected = sent[..wanted.min(sent.len())].to_vec();
        tokio::spawn(async move { relay(&mut inbound, &mut outbound).await });
        tokio::spawn(async move { sender.write_all(&sent).await });

        let mut received = vec![];
        receiver.take(wanted as u64).read_to_end(&mut received).await.unwrap();
        assert!(received == expected);
    }

    #[tokio::test]
    async fn streams_that_share_the_pipe_stay_apart_when_receivers_stall_or_leave() {
        tokio::join!(stream(1, usize::MAX), stream(3, 300_000), stream(5, usize::MAX), stream(7, 20_000));
    }

    #[tokio::test]
    async fn pipe_is_dropped_when_its_bytes_cant_be_sent() {
        let (mut sender, inbound) = pair().await;
        let (mut outbound, _receiver) = pair().await;
        outbound.shutdown().await.unwrap();
        sender.write_all(b"private").await.unwrap();
        inbound.readable().await.unwrap();
        assert!(splice_available(&inbound, &outbound).is_err());
        assert!(EMPTY_PIPE.take().is_none());
    }
}
