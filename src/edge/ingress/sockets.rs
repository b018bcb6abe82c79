//! Opens the sockets at which the ingress takes what comes from outside.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use mill_model::Timings;
use mill_model::ports::Protocol;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use super::udp;

/// Connections that may wait to be accepted: Linux' own limit (`net.core.somaxconn`) since 5.4.
const BACKLOG: i32 = 4096;

/// Opens a port at 127.0.0.1, or else on all addresses of IPv6 and IPv4, or of IPv4 alone where the kernel has no IPv6.
pub(super) fn open(port: u16, protocol: Protocol, loopback: bool, timings: &Timings) -> io::Result<OwnedFd> {
    let open_at = |address: SocketAddr| match protocol {
        Protocol::Tcp => listen_at(address, timings),
        Protocol::Udp => bind_at(address),
    };
    if loopback {
        return open_at((Ipv4Addr::LOCALHOST, port).into());
    }
    open_at((Ipv6Addr::UNSPECIFIED, port).into()).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Err(error),
        _ => open_at((Ipv4Addr::UNSPECIFIED, port).into()),
    })
}

fn listen_at(address: SocketAddr, timings: &Timings) -> io::Result<OwnedFd> {
    let socket = new_socket(address, SocketType::STREAM)?;
    // Connections of an earlier process may still be closing.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Answers are written whole. Waiting for more to send with them only costs time.
    sockopt::set_tcp_nodelay(&socket, true)?;
    // Its connections have the same options. A visitor who vanishes from a silent stream is noticed after about three minutes.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, timings.visitor_idle)?;
    sockopt::set_tcp_keepintvl(&socket, timings.api_silence)?;
    bind(&socket, &address)?;
    listen(&socket, BACKLOG)?;
    Ok(socket)
}

fn bind_at(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = UdpSocket::from(new_socket(address, SocketType::DGRAM)?);
    udp::prepare(&socket)?;
    bind(&socket, &address)?;
    Ok(socket.into())
}

fn new_socket(address: SocketAddr, kind: SocketType) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    Ok(socket)
}
