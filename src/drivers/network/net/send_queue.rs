//! Reads the progress of a TCP connection's peer.

use std::os::fd::AsRawFd as _;

use tokio::net::TcpStream;

/// Returns the bytes in a socket's send queue that its peer hasn't acknowledged: `SIOCOUTQ` in tcp(7).
#[expect(unsafe_code, reason = "rustix has no function for this ioctl")]
pub fn unacknowledged(socket: &TcpStream) -> u64 {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the borrow keeps the descriptor open, and the kernel writes one `int` to a variable of that type.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { u64::try_from(bytes).unwrap_or_default() } else { 0 }
}
