//! TLS to whichever node of a cluster answers: any of them does for all.
//!
//! They are tried as addresses are in RFC 8305 (Happy Eyeballs): the next one at once when one refuses, and beside it when
//! one is silent for a moment. Who took the connection is asked first from then on, and the one after it when that one can't
//! say anything of the cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mill_local::ssh::Tunnel;
use mill_model::Timings;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::address::Address;
use super::error::ClientError;
use super::idle::IdleConnections;
use super::transport::{Sender, Stream};
use crate::trust::SERVER_NAME;

/// Marker for "no node has answered yet".
const NOBODY: usize = usize::MAX;

/// Addresses of a cluster's API.
#[derive(Debug)]
pub struct Addresses {
    first: Address,
    others: Vec<Address>,
    /// Index of the address to try first; 0 is `first`.
    current: AtomicUsize,
    answered: AtomicUsize,
    ssh_sockets: Option<PathBuf>,
    /// `None` if each call connects again, and so finds out at once that its node is gone.
    idle: Option<IdleConnections>,
}

impl From<Address> for Addresses {
    fn from(first: Address) -> Self {
        Self::new(first, vec![])
    }
}

impl Addresses {
    /// `first`, and `others` for when that one doesn't answer.
    pub fn new(first: Address, mut others: Vec<Address>) -> Self {
        others.retain(|other| *other != first);
        Self {
            first,
            others,
            current: AtomicUsize::new(0),
            answered: AtomicUsize::new(NOBODY),
            ssh_sockets: None,
            idle: None,
        }
    }

    /// Lets connections over SSH share a login, by sockets in this private directory.
    #[must_use]
    pub fn sharing_ssh_in(self, ssh_sockets: Option<PathBuf>) -> Self {
        Self { ssh_sockets, ..self }
    }

    pub fn uses_ssh(&self) -> bool {
        self.first.ssh.is_some() || self.others.iter().any(|other| other.ssh.is_some())
    }

    pub(super) fn reuse_connections(&mut self) {
        self.idle = Some(IdleConnections::default());
    }

    pub(super) fn release(&self, sender: Sender) {
        if let Some(idle) = &self.idle {
            idle.put(self.current.load(Relaxed), sender);
        }
    }

    pub(super) async fn idle_connection(&self) -> Option<Sender> {
        self.idle.as_ref()?.take(self.current.load(Relaxed)).await
    }

    pub(super) fn current(&self) -> &Address {
        self.at(self.current.load(Relaxed))
    }

    /// Returns true if another node answered last. It may have reported newer state than the current node has.
    pub(super) fn has_moved(&self) -> bool {
        let answered = self.answered.load(Relaxed);
        answered != NOBODY && answered != self.current.load(Relaxed)
    }

    /// The current one has answered.
    pub(super) fn answered(&self) {
        self.answered.store(self.current.load(Relaxed), Relaxed);
    }

    /// Has the next one asked first, unless `turns` have been all round.
    pub(super) fn turn(&self, turns: usize) -> bool {
        let next = (self.current.load(Relaxed) + 1) % (self.others.len() + 1);
        self.current.store(next, Relaxed);
        turns < self.others.len()
    }

    fn at(&self, number: usize) -> &Address {
        number.checked_sub(1).and_then(|other| self.others.get(other)).unwrap_or(&self.first)
    }

    /// Connects to the first node that answers.
    pub(super) async fn connect(
        &self,
        config: &Arc<ClientConfig>,
        timings: &Timings,
    ) -> Result<TlsStream<Box<dyn Stream>>, ClientError> {
        let (count, current) = (self.others.len() + 1, self.current.load(Relaxed));
        let mut waiting = (0..count).map(|step| (current + step) % count);
        let mut attempts = FuturesUnordered::new();
        let mut failed = None;
        loop {
            let next = waiting.next();
            attempts.extend(next.map(|number| async move {
                (number, dial(self.at(number), config, self.ssh_sockets.as_deref()).await)
            }));
            let (number, outcome) = tokio::select! {
                outcome = attempts.select_next_some() => outcome,
                () = sleep(timings.api_next_node), if waiting.len() > 0 => continue,
            };
            let error = match outcome {
                Ok(stream) => {
                    self.current.store(number, Relaxed);
                    return Ok(stream);
                }
                Err(error) => error,
            };
            // The error of the address tried first is the most useful to the user.
            let error = failed.take().filter(|_| number != current).unwrap_or(error);
            if attempts.is_empty() && waiting.len() == 0 {
                return Err(self.of_all(error));
            }
            failed = Some(error);
        }
    }

    fn of_all(&self, error: ClientError) -> ClientError {
        match (error, self.others.len()) {
            (ClientError::Connect { endpoint, source }, 1..) => {
                let others = if self.others.len() == 1 { "another node" } else { "all other nodes" };
                ClientError::Connect { endpoint: format!("{endpoint}, like {others},"), source }
            }
            (error, _) => error,
        }
    }
}

async fn open(address: &Address, ssh_sockets: Option<&Path>) -> io::Result<Box<dyn Stream>> {
    if let Some(destination) = &address.ssh {
        return Ok(Box::new(Tunnel::open(destination, &address.authority(), ssh_sockets)?));
    }

    let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
    // Requests are single writes; waiting for more to send with them only costs time.
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

async fn dial(
    address: &Address,
    config: &Arc<ClientConfig>,
    ssh_sockets: Option<&Path>,
) -> Result<TlsStream<Box<dyn Stream>>, ClientError> {
    let unreachable = |source| ClientError::Connect { endpoint: address.to_string(), source };
    let stream = open(address, ssh_sockets).await.map_err(unreachable)?;
    let name = ServerName::try_from(SERVER_NAME)
        .map_err(|wrong| unreachable(io::Error::new(io::ErrorKind::InvalidInput, wrong)))?;
    let connected = TlsConnector::from(Arc::clone(config)).connect(name, stream).await;
    connected.map_err(|source| failed(address.to_string(), source))
}

/// A certificate that is wrong is told from another protocol, and from a connection that broke.
fn failed(endpoint: String, source: io::Error) -> ClientError {
    let cause = source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::InvalidMessage(_)) => ClientError::NotTls { endpoint, source },
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => ClientError::Clock { endpoint, source },
        Some(_) => ClientError::Untrusted { endpoint, source },
        None => ClientError::Connect { endpoint, source },
    }
}
