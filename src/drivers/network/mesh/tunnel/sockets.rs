//! The UDP sockets of a tunnel: one for each version of IP.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_v6only, set_socket_recv_buffer_size_force,
    set_socket_send_buffer_size_force,
};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recvfrom, sendto, socket_with,
};

/// Size of a socket's buffer. It holds a burst of 20 ms at a gigabit a second, which is how long the thread may wait
/// for a core.
const BUFFER_BYTES: usize = 4 << 20;

/// Bound to the same port.
pub(super) struct Sockets {
    v4: OwnedFd,
    /// None on a machine that doesn't speak it.
    v6: Option<OwnedFd>,
}

impl Sockets {
    pub(super) fn open(port: u16) -> io::Result<Self> {
        let v4 = open(AddressFamily::INET, (Ipv4Addr::UNSPECIFIED, port).into())?;
        let v6 = match open(AddressFamily::INET6, (Ipv6Addr::UNSPECIFIED, port).into()) {
            Ok(v6) => Some(v6),
            Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL) => None,
            Err(errno) => return Err(errno.into()),
        };
        Ok(Self { v4, v6 })
    }

    pub(super) fn v4(&self) -> &OwnedFd {
        &self.v4
    }

    pub(super) fn v6(&self) -> Option<&OwnedFd> {
        self.v6.as_ref()
    }

    /// Sends the datagram if that is possible without waiting. Otherwise it is dropped: the protocol expects losses.
    pub(super) fn send(&self, datagram: &[u8], to: SocketAddr) {
        let socket = if to.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() };
        if let Some(socket) = socket {
            let _ = sendto(socket, datagram, SendFlags::empty(), &to);
        }
    }
}

/// The next datagram that waits, its length and where it came from.
pub(super) fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
    let (length, _, from) = recvfrom(socket, buffer, RecvFlags::empty()).ok()?;
    Some((length, from?.try_into().ok()?))
}

fn open(family: AddressFamily, at: SocketAddr) -> Result<OwnedFd, Errno> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::DGRAM, flags, None)?;
    match family {
        AddressFamily::INET6 => set_ipv6_v6only(&socket, true)?,
        // By default a router that can't forward a large packet drops it, and its word of that may never arrive.
        _ => set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT)?,
    }
    // Smaller ones do too.
    let _ = set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES);
    let _ = set_socket_send_buffer_size_force(&socket, BUFFER_BYTES);
    bind(&socket, &at)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::ip_mtu_discover;

    use super::*;

    #[test]
    fn routers_may_divide_what_is_sent() {
        let sockets = Sockets::open(0).unwrap();
        assert_eq!(ip_mtu_discover(sockets.v4()).unwrap(), Ipv4PathMtuDiscovery::DONT);
    }
}
