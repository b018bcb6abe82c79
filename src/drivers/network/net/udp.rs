//! Datagrams by UDP.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use async_trait::async_trait;
use rustix::net::sockopt::set_ip_freebind;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{Datagrams, ListenAddress, anywhere};

/// A UDP socket that never waits for room to send. A datagram that finds none is lost, like one on the way.
///
/// tokio's own socket waits for room, and for that the kernel wakes the runtime after each datagram that has left.
#[derive(Debug)]
pub(super) struct UdpDatagrams(AsyncFd<UdpSocket>);

impl UdpDatagrams {
    #[expect(unsafe_code, reason = "tokio can't see that an owned descriptor stays open")]
    pub(super) fn bind(place: ListenAddress) -> io::Result<Self> {
        let socket = match place {
            ListenAddress::Mesh { at, .. } => bind_early(at),
            ListenAddress::Advertised(at) => match UdpSocket::bind(at) {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    UdpSocket::bind(anywhere(at))
                }
                socket => socket,
            },
        }?;
        socket.set_nonblocking(true)?;
        // SAFETY: the `AsyncFd` owns the socket from here on, and the socket owns its descriptor and never replaces it.
        Ok(Self(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?))
    }

    #[cfg(test)]
    pub(super) fn address(&self) -> SocketAddr {
        self.0.get_ref().local_addr().unwrap()
    }
}

#[async_trait]
impl Datagrams for UdpDatagrams {
    async fn send(&self, to: SocketAddr, datagram: &[u8]) -> io::Result<()> {
        self.0.get_ref().send_to(datagram, to).map(drop)
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.async_io(Interest::READABLE, |socket| socket.recv_from(buffer)).await
    }
}

/// Binds to an address that this machine may not have yet (`IP_FREEBIND`, ip(7)). Mesh addresses are of IPv4.
fn bind_early(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    set_ip_freebind(&socket, true)?;
    bind(&socket, &at)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn datagrams_that_come_together_are_received_one_by_one() {
        let open = || UdpDatagrams::bind(ListenAddress::Advertised(([127, 0, 0, 1], 0).into())).unwrap();
        let (sender, receiver) = (open(), open());
        let mut buffer = [0; 3];
        for burst in [["one", "two"], ["six", "ten"]] {
            for word in burst {
                sender.send(receiver.address(), word.as_bytes()).await.unwrap();
            }
            for word in burst {
                assert_eq!(receiver.receive(&mut buffer).await.unwrap(), (3, sender.address()));
                assert_eq!(buffer, word.as_bytes());
            }
        }
    }
}
