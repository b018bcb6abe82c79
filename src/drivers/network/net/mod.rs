//! Connects nodes: each end knows which node the other one is.
//!
//! # Why
//!
//! - **Streams, not calls.** The protocol above them is gRPC, and tests use both of its production ends. Only the
//!   transport is another one in tests ([`FakeNet`]).
//! - **Both ends authenticate**, by certificates of the cluster's CA that name a node (`7.node.mill.internal`). This
//!   holds with an encrypted mesh too: access to the network doesn't yet permit a machine to speak for a node.
//! - **Keys before certificates.** Nodes know each other's TLS keys from the state ([`Net::pin`]), so that an
//!   attacker with the CA's key can't impersonate one of them.
//! - **The caller sends its node number first**, and its certificate must confirm it. So no code has to read names
//!   out of certificates: rustls checks the given name.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use mill_drivers_pki::identity::Identity;
use mill_model::{Ipv4Net, NodeId, TlsKeyPin};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};

#[cfg(any(test, feature = "fakes"))]
pub use fake::{FakeDatagrams, FakeNet, FakeNetwork, FakeStream};
pub use send_queue::unacknowledged;
pub use tls::TlsNet;
pub use watched::WatchedStream;

#[cfg(any(test, feature = "fakes"))]
mod fake;
mod pins;
mod send_queue;
mod tls;
mod udp;
mod watched;

/// Reaches other nodes, and is reached.
#[async_trait]
pub trait Net: Send + Sync + 'static {
    /// Says who this node is, and by what it proves it: from now on, for new connections.
    ///
    /// # Errors
    /// The certificate can't be used.
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), NetError>;

    /// Says by which TLS keys other nodes are known: from now on, for new connections. Of a node that isn't among them the CA's
    /// word is enough.
    fn pin(&self, keys: BTreeMap<NodeId, TlsKeyPin>);

    /// Listens where others reach this node.
    async fn listen(&self, at: ListenAddress) -> Result<Box<dyn Listener>, NetError>;

    /// Sends and receives datagrams where others reach this node.
    async fn datagrams(&self, at: ListenAddress) -> Result<Arc<dyn Datagrams>, NetError>;

    /// Connects to a node, which has proved to be that one when this returns.
    async fn dial(&self, node: NodeId, at: SocketAddr) -> Result<Box<dyn Stream>, NetError>;
}

/// Address at which other machines reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenAddress {
    /// Within the mesh and nowhere else, also while its interface isn't there yet.
    Mesh {
        /// The node's address in the mesh.
        at: SocketAddr,
        /// Bits of the mesh's network.
        prefix: u8,
    },
    /// As it is advertised. Clouds give machines addresses that only others know them by: then on all that it has.
    Advertised(SocketAddr),
}

impl ListenAddress {
    /// Returns a node's address for a port that only other nodes may reach.
    pub fn of(node: &Identity, port: u16) -> Self {
        match node.mesh {
            Some(mesh) => Self::Mesh { at: SocketAddr::new(mesh.address, port), prefix: mesh.prefix },
            None => Self::Advertised(SocketAddr::new(node.advertise, port)),
        }
    }

    pub const fn at(self) -> SocketAddr {
        match self {
            Self::Mesh { at, .. } | Self::Advertised(at) => at,
        }
    }

    /// Returns true if a connection from this address is answered. Linux accepts packets for the mesh's address on
    /// every interface, so machines outside the mesh can connect there. They can't impersonate a node of the mesh:
    /// the answers go into the mesh.
    pub fn admits(self, from: IpAddr) -> bool {
        match (self, from.to_canonical()) {
            (Self::Mesh { at, prefix }, IpAddr::V4(from)) => {
                let mesh = match at.ip() {
                    IpAddr::V4(own) => Ipv4Net::new(own, prefix),
                    IpAddr::V6(_) => return false,
                };
                mesh.is_ok_and(|mesh| mesh.contains(&from))
            }
            (Self::Mesh { .. }, IpAddr::V6(_)) => false,
            (Self::Advertised(_), _) => true,
        }
    }
}

/// Returns the same port on all addresses of the same version of IP.
fn anywhere(at: SocketAddr) -> SocketAddr {
    match at {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, at.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, at.port()).into(),
    }
}

/// Datagrams at one of this node's addresses. They are neither encrypted nor authenticated: that is up to the sender.
#[async_trait]
pub trait Datagrams: Send + Sync + 'static {
    /// Sends one. It may get lost.
    async fn send(&self, to: SocketAddr, datagram: &[u8]) -> io::Result<()>;

    /// Waits for the next one, and where it came from. What is longer than the buffer is cut.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
}

/// Takes connections in.
#[async_trait]
pub trait Listener: Send + 'static {
    /// Waits for the next one. Who it is shows when its greeting is over: not to be waited for before the next is taken in.
    async fn accept(&mut self) -> Result<Handshake, NetError>;
}

/// A connection whose other end is yet to prove who it is. Without a deadline it may take for ever.
pub type Handshake = BoxFuture<'static, Result<(NodeId, Box<dyn Stream>), NetError>>;

/// A connection to another node.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Identity of a node, and its proof.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub node: NodeId,
    /// Its certificate and those between it and the CA, PEM.
    pub certificate: String,
    /// Its key, PEM.
    pub key: String,
    /// The CAs that it believes, PEM.
    pub authorities: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.node)
    }
}

/// Error in the credentials of a node.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// A certificate or a key is none.
    #[error("it isn't PEM")]
    Pem(#[from] rustls::pki_types::pem::Error),
    /// The two don't belong together, or TLS can't be set up.
    #[error("TLS refuses it")]
    Tls(#[from] rustls::Error),
    /// The CAs are none.
    #[error("its CA certificates can't verify peers")]
    Authorities(#[from] rustls::client::VerifierBuilderError),
    /// Every number makes a name, so this never comes; the type can't say so.
    #[error("invalid TLS name for a node")]
    Name(#[from] rustls::pki_types::InvalidDnsNameError),
}

/// Error of connecting two nodes.
#[derive(Debug, Error)]
pub enum NetError {
    /// [`Net::set_credentials`] comes first.
    #[error("this node has no certificate yet")]
    Nobody,
    /// The node can't prove who it is.
    #[error("the node's certificate can't be used")]
    Credentials(#[from] CredentialsError),
    /// The system or the other end says no.
    #[error("failed to {doing} {at}")]
    Io { doing: &'static str, at: SocketAddr, source: io::Error },
    #[error("{from} isn't an address of the mesh")]
    Outsider {
        /// Address of the caller.
        from: IpAddr,
    },
    /// Another node answers at the address, or a caller claims to be another node.
    #[error("the machine at {at} failed to authenticate as node {node}")]
    Impostor { node: NodeId, at: SocketAddr },
}

impl NetError {
    fn io(doing: &'static str, at: SocketAddr) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, at, source }
    }
}
