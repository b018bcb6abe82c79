//! Finds the processes that listen on this machine, and their addresses.
//!
//! # Why
//! Without the kernel's port mapping a program may ignore `PORT` and bind its usual port. Then its
//! health check must use that port, but only if *this* program listens there: a replica beside it may hold the very
//! same port. And if a program exits because its port is taken, the error must name the holder.

mod abstracts;
mod diag;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod proc;
mod tables;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddrV4};

use async_trait::async_trait;
use mill_model::ContainerName;
use mill_model::ports::Protocol;
use thiserror::Error;

pub use abstracts::AbstractListener;
pub use diag::{disconnect, udp_peers};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeSockets;
pub use proc::ProcSockets;
pub use proc::duplicate;

/// The machine's listening sockets.
#[async_trait]
pub trait Sockets: Send + Sync + 'static {
    /// Finds the listeners on these ports. A query for one port is cheap. For many allocs at once, use a single
    /// query.
    async fn listeners(&self, ports: &PortFilter) -> Result<Vec<Listener>, SocketsError>;

    /// Ports within these on which anyone listens, without asking who. Cheaper yet.
    async fn taken(&self, ports: &PortFilter) -> Result<BTreeSet<u16>, SocketsError>;

    /// Lists the programs that can be reached at an abstract name in this network namespace.
    async fn abstract_listeners(&self) -> Result<Vec<AbstractListener>, SocketsError>;

    /// Closes the machine's TCP connections to these addresses, and counts them.
    async fn disconnect(&self, peers: &BTreeSet<SocketAddrV4>) -> Result<usize, SocketsError>;
}

/// Selection of ports for a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortFilter {
    Ports(BTreeSet<u16>),
    /// From the first to the last.
    Range(u16, u16),
}

impl PortFilter {
    /// Returns true if the filter includes `port`.
    pub fn has(&self, port: u16) -> bool {
        match self {
            Self::Ports(ports) => ports.contains(&port),
            Self::Range(first, last) => (*first..=*last).contains(&port),
        }
    }
}

/// A listening TCP socket, or a bound UDP one that isn't connected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub port: u16,
    pub protocol: Protocol,
    /// Address of the listener; unspecified means all addresses.
    pub address: IpAddr,
    /// A process that holds it; `None`: it couldn't be found (in another PID namespace, or gone meanwhile).
    pub process: Option<SocketHolder>,
}

/// A process that holds a socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketHolder {
    pub pid: u32,
    /// Its name, as the kernel has it: at most fifteen characters.
    pub name: String,
    /// The container it belongs to, by its cgroup.
    pub container: Option<ContainerName>,
}

impl Listener {
    /// Returns true if a process of this container holds the port.
    pub fn is_of(&self, container: &ContainerName) -> bool {
        self.process.as_ref().is_some_and(|process| process.container.as_ref() == Some(container))
    }
}

impl fmt::Display for Listener {
    /// Names the holder for people: an alloc by its id, a process by name and pid.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.process {
            Some(SocketHolder { container: Some(name), .. }) => write!(f, "{}", name.alloc),
            Some(SocketHolder { name, pid, .. }) => write!(f, "process `{name}` (pid {pid})"),
            None => f.write_str("a process that can't be seen from here"),
        }
    }
}

/// Error of finding listeners.
#[derive(Debug, Error)]
pub enum SocketsError {
    /// The kernel's tables can't be read.
    #[error("failed to read {path}")]
    Read { path: String, source: io::Error },
    #[error("the kernel failed to close connections")]
    Disconnect { source: io::Error },
    /// The work was cancelled: the runtime shuts down.
    #[error("looking for listeners was cancelled")]
    Cancelled,
}
