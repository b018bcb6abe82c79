//! Ships the output of containers and the spans of the ingress to a collector, by OTLP or syslog.

mod collector;
mod fake;
mod otlp;
mod syslog;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use collector::{Collector, CollectorError, Transport};
pub use fake::FakeShipper;
use mill_model::traffic::RequestSpan;
use mill_model::{NodeName, Timings, Workload};
use reqwest::StatusCode;
use thiserror::Error;

use crate::logs::Chunk;

/// Whole lines of an alloc.
#[derive(Debug, Clone)]
pub struct ServiceOutput {
    pub service: Workload,
    pub chunk: Chunk,
}

impl ServiceOutput {
    /// The lines that aren't empty, without their ends. Bytes that are no UTF-8 are replaced.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let lines = self.chunk.bytes.split(|byte| *byte == b'\n');
        let lines =
            lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty());
        lines.map(|line| String::from_utf8_lossy(line).into_owned())
    }
}

/// The content of one request.
#[derive(Debug, Clone)]
pub enum Batch {
    Output(Vec<ServiceOutput>),
    Spans(Vec<RequestSpan>),
}

/// A batch that wasn't taken. No text has the path of a URL or a header, which may be secrets.
#[derive(Debug, Error)]
pub enum ShipError {
    #[error("the request failed")]
    Request(#[source] reqwest::Error),
    #[error("it answered with the status {0}")]
    Refused(StatusCode),
    #[error("the connection failed")]
    Connection(#[from] io::Error),
    #[error("it didn't answer within {} s", .0.as_secs())]
    Deadline(Duration),
}

impl ShipError {
    /// Returns true if the batch itself is at fault. OTLP has nearly every refusal be final, but output shouldn't be lost for a wrong
    /// address or an expired token, which an operator can mend.
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Refused(status) if matches!(status.as_u16(), 400 | 413 | 422 | 500))
    }
}

pub trait Shipper: Clone + Send + Sync + 'static {
    /// Returns when the collector has taken the batch. Syslog takes no spans.
    fn ship(
        &self,
        to: &Collector,
        node: &NodeName,
        batch: Arc<Batch>,
    ) -> impl Future<Output = Result<(), ShipError>> + Send;
}

/// The real [`Shipper`].
#[derive(Debug, Clone)]
pub struct NetworkShipper {
    timings: Arc<Timings>,
    /// For HTTP and for HTTPS.
    clients: Arc<[OnceLock<reqwest::Client>; 2]>,
}

impl NetworkShipper {
    pub fn new(timings: Arc<Timings>) -> Self {
        Self { timings, clients: Arc::default() }
    }

    fn client(&self, is_secure: bool) -> Result<&reqwest::Client, ShipError> {
        let [plain, secure] = &*self.clients;
        let kept = if is_secure { secure } else { plain };
        match kept.get() {
            Some(client) => Ok(client),
            None => otlp::client(is_secure).map(|client| kept.get_or_init(|| client)),
        }
    }
}

impl Shipper for NetworkShipper {
    async fn ship(&self, to: &Collector, node: &NodeName, batch: Arc<Batch>) -> Result<(), ShipError> {
        let ship = async {
            match (to, &*batch) {
                (Collector::Otlp { url, headers }, _) => {
                    otlp::post(
                        self.client(url.starts_with("https:"))?,
                        (url, headers),
                        node.clone(),
                        Arc::clone(&batch),
                    )
                    .await
                }
                (Collector::Syslog { transport, host, port }, Batch::Output(output)) => {
                    Ok(syslog::send(*transport, (host, *port), node, output).await?)
                }
                (Collector::Syslog { .. }, Batch::Spans(_)) => Ok(()),
            }
        };
        let deadline = self.timings.ship_deadline;
        tokio::time::timeout(deadline, Box::pin(ship)).await.map_err(|_| ShipError::Deadline(deadline))?
    }
}
