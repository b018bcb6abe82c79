//! Name server of a node's containers. Answers the cluster's names itself and forwards all others to the node's name servers.
//!
//! # Why
//! hickory-server serves datagrams. Connections are accepted here and read by hickory: its own listener takes any number of them,
//! so one container could use up the files of the whole data plane.

mod answer;
mod forward;
mod handler;
mod places;
#[cfg(test)]
mod tests;
mod upstream;

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;

use futures::StreamExt as _;
use hickory_server::Server;
use hickory_server::net::runtime::iocompat::AsyncIoTokioAsStd;
use hickory_server::net::tcp::TcpStream as MessageStream;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, ResponseHandle, TimeoutStream};
use mill_drivers_network::dns::{Answering, NameServer, PORT, Tables};
use mill_drivers_system::handover::SocketStore;
use mill_drivers_system::host::resolvers;
use mill_drivers_system::plane_sockets::SocketName;
use mill_model::Timings;
use mill_model::limits::DNS_CONNECTIONS_MAX;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use forward::Forwarder;
use handler::Handler;
use places::Places;

/// The name server of this node.
#[derive(Debug)]
pub struct DnsServer {
    /// Keeps the sockets beyond the end of this process.
    pub store: SocketStore,
    pub timings: Arc<Timings>,
}

impl NameServer for DnsServer {
    fn open(&self, address: Ipv4Addr, tables: Tables) -> io::Result<(SocketAddrV4, Answering)> {
        let sockets = Sockets::open(address, &self.store)?;
        Ok((sockets.address, Box::pin(sockets.serve(tables, Arc::clone(&self.timings)))))
    }

    fn close(&self) {
        Sockets::close(&self.store);
    }
}

/// Ports that are tried if the usual one is taken. Few programs speak UDP, so the first nearly always does.
const OTHER_PORTS: usize = 8;

/// The name server's sockets.
#[derive(Debug)]
struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
    address: SocketAddrV4,
    /// The file that names the node's name servers, and their port.
    upstream: (PathBuf, u16),
}

impl Sockets {
    /// Opens its sockets at an address of the node, both with the same port. Sockets that an earlier process left there are taken
    /// over, with the requests that wait in them.
    fn open(address: Ipv4Addr, store: &SocketStore) -> io::Result<Self> {
        // In place of a port that is taken, the kernel chooses one that is free for TCP. It may not be free for UDP.
        let attempts =
            [PORT].into_iter().chain([0; OTHER_PORTS]).map(|port| Self::open_at(address, port, store));
        let is_taken = |opened: &io::Result<Self>| {
            opened.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::AddrInUse)
        };
        attempts
            .into_iter()
            .find(|opened| !is_taken(opened))
            .unwrap_or_else(|| Err(io::ErrorKind::AddrInUse.into()))
    }

    fn open_at(address: Ipv4Addr, port: u16, store: &SocketStore) -> io::Result<Self> {
        let listen = || std::net::TcpListener::bind((address, port));
        let tcp = store.open(SocketName::DnsTcp, |bound| bound.ip() == address, listen)?;
        let address = SocketAddrV4::new(address, tcp.local_addr()?.port());
        let is_wanted = |bound| bound == SocketAddr::V4(address);
        let udp = store.open(SocketName::DnsUdp, is_wanted, || std::net::UdpSocket::bind(address));
        let udp = udp.inspect_err(|_| Self::close(store))?;
        let (udp, tcp) = (UdpSocket::from_std(udp)?, TcpListener::from_std(tcp)?);
        Ok(Self { udp, tcp, address, upstream: (resolvers::FILE.into(), resolvers::PORT) })
    }

    /// Closes its sockets for later processes, too.
    fn close(store: &SocketStore) {
        store.close(SocketName::DnsTcp);
        store.close(SocketName::DnsUdp);
    }

    /// Answers until a socket fails.
    async fn serve(self, tables: Tables, timings: Arc<Timings>) -> io::Result<Infallible> {
        let (file, port) = self.upstream;
        let forwarder = Forwarder::new(file, port, Arc::clone(&timings));
        let handler = Handler::new((*self.address.ip()).into(), tables, forwarder);
        let mut server = Server::new(handler.clone());
        server.register_socket(self.udp);
        tokio::select! {
            ended = server.block_until_done() => {
                Err(ended.map_or_else(io::Error::other, |()| io::ErrorKind::NotConnected.into()))
            }
            never = accept(&self.tcp, &handler, &timings) => match never {},
        }
    }
}

async fn accept(listener: &TcpListener, handler: &Handler, timings: &Arc<Timings>) -> Infallible {
    let places = Arc::new(Places::new(DNS_CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, client)) if handler.serves(client) => {
                while connections.try_join_next().is_some() {}
                let (places, handler, timings) = (Arc::clone(&places), handler.clone(), Arc::clone(timings));
                connections
                    .spawn(async move { places.run(converse(stream, client, &handler, &timings)).await });
            }
            Ok(_) => {}
            // The client has left, or the system is out of file descriptors for a moment.
            Err(error) => {
                tracing::debug!(%error, "a DNS connection isn't accepted");
                tokio::time::sleep(timings.accept_rest).await;
            }
        }
    }
}

/// Answers one request after the other until the client closes or is silent for too long (RFC 7766 §6.2.3).
async fn converse(stream: TcpStream, client: SocketAddr, handler: &Handler, timings: &Timings) {
    // Length and message are written apart.
    let _ = stream.set_nodelay(true);
    let (messages, sender) = MessageStream::from_stream(AsyncIoTokioAsStd(stream), client);
    let mut messages = TimeoutStream::new(messages, timings.dns_idle);
    while let Some(Ok(message)) = messages.next().await {
        let Ok(request) = Request::from_bytes(message.into_parts().0, client, Protocol::Tcp) else { return };
        handler.respond(&request, ResponseHandle::new(client, sender.clone(), Protocol::Tcp)).await;
    }
}
