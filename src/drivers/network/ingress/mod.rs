//! Defines the ingress for the plane, and its certificates for the daemon. The real ingress is in `mill-edge`.

mod client_address;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod own_certificate;

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use async_trait::async_trait;
use mill_model::ingress::IngressTable;
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use mill_model::traffic::{IngressTraffic, RequestSpan};

pub use client_address::name_client;
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeIngress;
pub use own_certificate::{CheckedCertificate, OwnCertificateError};

/// Serves requests from outside.
#[async_trait]
pub trait Ingress: Send + Sync + 'static {
    /// Serves a table in place of the one before. What is wrong with one host or port doesn't affect the others.
    async fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError>;

    /// Tries to open the ports of the current table that aren't open, and returns the outcome for all of its ports.
    async fn ports(&self) -> Vec<PortOutcome>;

    /// Returns when places for visitors have become scarce. [`Self::serve`] fails as long as they are.
    async fn until_crowded(&self);

    /// Returns the counts of answered requests.
    fn traffic(&self) -> IngressTraffic;

    /// Returns the spans of the requests that have ended since the last call.
    fn take_spans(&self) -> Vec<RequestSpan>;

    /// Returns the number of requests that replicas have yet to answer. A replica that new requests may still reach counts as one
    /// more. WebSockets and event streams don't count: they end when their program does.
    fn open_requests(&self, replicas: &BTreeSet<SocketAddrV4>) -> usize;
}

/// The result of opening one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortOutcome {
    /// True if the node has none of the addresses at which the port is published.
    pub lacks_address: bool,
    /// The only addresses of its sockets. Empty: it has one socket, for all or for the loopback address.
    pub addresses: Vec<IpAddr>,
    pub port: NodePort,
    /// The reason, for people. `None` if the port is open.
    pub failure: Option<String>,
}

/// Reason why routes aren't served as configured.
#[derive(Debug, thiserror::Error)]
pub enum IngressError {
    #[error("port {port} is held by {holder}")]
    PortTaken { port: u16, protocol: Protocol, holder: String },
    #[error("port {port} can't be opened")]
    Port { port: u16, source: io::Error },
    #[error("no thread can be started for requests")]
    Thread { source: io::Error },
    #[error("the certificate of {host} can't be used")]
    Certificate { host: String, source: Box<dyn Error + Send + Sync> },
    #[error("{route} refuses all requests, because its users aren't known")]
    Users { route: String, source: Box<dyn Error + Send + Sync> },
    #[error(
        "the ingress is near its connection or request limit: {connections} connections and {requests} requests are open"
    )]
    Crowded { connections: usize, requests: usize },
    #[error("the process is shutting down")]
    ShuttingDown,
}

/// The label by which a certificate's private key is encrypted for the cluster.
pub fn label(host: &str) -> String {
    format!("certificate {host}")
}
