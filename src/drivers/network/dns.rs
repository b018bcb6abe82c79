//! Defines the name server of a node's containers for the plane. The real one is in `mill-edge`.

use std::convert::Infallible;
use std::fmt::Debug;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use futures::future::BoxFuture;
use mill_model::dns::DnsTable;
use tokio::sync::watch;

/// The port that the name server takes if it can. Containers ask port 53 of another address, which the kernel replaces.
pub const PORT: u16 = 4403;

/// The table to answer by, as it changes.
pub type Tables = watch::Receiver<Arc<DnsTable>>;

/// Future that answers requests until a socket fails.
pub type Answering = BoxFuture<'static, io::Result<Infallible>>;

/// Answers the DNS requests of containers.
pub trait NameServer: Debug + Send + Sync {
    /// Opens sockets at an address of the node, and returns where they are.
    ///
    /// # Errors
    /// The node doesn't have the address.
    fn open(&self, address: Ipv4Addr, tables: Tables) -> io::Result<(SocketAddrV4, Answering)>;

    /// Closes the sockets for later processes, too.
    fn close(&self);
}

/// A name server that has every address and gets no requests.
#[cfg(any(test, feature = "fakes"))]
#[derive(Debug)]
pub struct FakeNameServer;

#[cfg(any(test, feature = "fakes"))]
impl NameServer for FakeNameServer {
    fn open(&self, address: Ipv4Addr, _: Tables) -> io::Result<(SocketAddrV4, Answering)> {
        Ok((SocketAddrV4::new(address, PORT), Box::pin(std::future::pending())))
    }

    fn close(&self) {}
}
