//! Opens the sockets at which the ingress takes what comes from outside.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use mill_model::Timings;
use mill_model::ports::Protocol;
use mill_model::route::PublishedPort;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use super::udp;

/// Connections that may wait to be accepted: Linux' own limit (`net.core.somaxconn`) since 5.4.
const BACKLOG: i32 = 4096;

/// The addresses of one socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ListenAt {
    /// All of IPv6 and IPv4, or of IPv4 alone where the kernel has no IPv6.
    All,
    Loopback,
    /// One that the node needn't have yet: a floating address may come to it later.
    Only(IpAddr),
}

impl ListenAt {
    pub(super) fn of(published: &PublishedPort) -> Vec<Self> {
        match published.addresses.as_slice() {
            [] if published.loopback => vec![Self::Loopback],
            [] => vec![Self::All],
            addresses => addresses.iter().copied().map(Self::Only).collect(),
        }
    }

    pub(super) const fn only(self) -> Option<IpAddr> {
        match self {
            Self::Only(address) => Some(address),
            Self::All | Self::Loopback => None,
        }
    }

    /// Returns true if a socket that is bound to this address is the one that is meant.
    pub(super) fn is(self, bound: IpAddr) -> bool {
        match self {
            Self::All => bound.is_unspecified(),
            Self::Loopback => bound.is_loopback(),
            Self::Only(address) => bound == address,
        }
    }

    /// Returns true if it is an address that the node doesn't have now.
    pub(super) fn is_elsewhere(self) -> bool {
        self.only().is_some_and(|address| UdpSocket::bind((address, 0)).is_err())
    }
}

pub(super) fn open(port: u16, protocol: Protocol, at: ListenAt, timings: &Timings) -> io::Result<OwnedFd> {
    let open_at = |address: SocketAddr| match protocol {
        Protocol::Tcp => listen_at(address, timings),
        Protocol::Udp => bind_at(address),
    };
    match at {
        ListenAt::Loopback => return open_at((Ipv4Addr::LOCALHOST, port).into()),
        ListenAt::Only(address) => return open_at((address, port).into()),
        ListenAt::All => {}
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
    sockopt::set_ip_freebind(&socket, !address.ip().is_unspecified())?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    Ok(socket)
}
