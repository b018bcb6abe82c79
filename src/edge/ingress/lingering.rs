//! Lets a client finish an upload that was answered early.
//!
//! # Why
//! Closing a socket with unread bytes resets the connection. A client that sends its whole body before it reads would get a broken
//! pipe instead of its 413, and try again. nginx has the same limits for its `lingering_close`.

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

const SILENCE_MAX: Duration = Duration::from_secs(5);
const TOTAL_MAX: Duration = Duration::from_secs(30);

/// Discards what the client still sends, until it closes the connection.
pub(super) async fn linger(socket: OwnedFd) -> io::Result<()> {
    let socket = std::net::TcpStream::from(socket);
    socket.shutdown(Shutdown::Write)?;
    let mut stream = TcpStream::from_std(socket)?;
    let mut buffer = vec![0; 16 << 10];
    let discard = async {
        while timeout(SILENCE_MAX, stream.read(&mut buffer)).await?? > 0 {}
        Ok(())
    };
    timeout(TOTAL_MAX, discard).await?
}
