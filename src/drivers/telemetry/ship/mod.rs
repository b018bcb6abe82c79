//! Ships the output of containers and the spans of the ingress to a collector, by OTLP or syslog.

mod collector;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod otlp;
mod syslog;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
pub use collector::{Collector, CollectorError, Transport};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeShipper;
use mill_model::traffic::RequestSpan;
use mill_model::{NodeName, Timings, Workload};
use reqwest::StatusCode;
use thiserror::Error;
use tokio::time::{Instant, timeout};

use crate::logs::Chunk;

/// The longest `Retry-After` that is honoured. Log files rotate meanwhile, so a wrong value must not stop shipping for days.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(15);
/// Minimum time between two logged warnings of a collector, which may attach one to every response.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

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
    #[error("it answered with the status {status}")]
    Refused { status: StatusCode, retry_after: Option<Duration> },
    /// OTLP's partial success. The collector has accepted the other records, so the batch must not be sent again.
    #[error("it rejected {rejected} of the records in a batch: {}", reason.as_deref().unwrap_or("no reason given"))]
    PartlyRejected { rejected: u64, reason: Option<String> },
    #[error("the connection failed")]
    Connection(#[from] io::Error),
    #[error("it didn't answer within {} s", .0.as_secs())]
    Deadline(Duration),
}

impl ShipError {
    /// Returns true if the batch itself is at fault. OTLP has nearly every refusal be final, but output shouldn't be lost for a wrong
    /// address or an expired token, which an operator can mend.
    pub const fn is_final(&self) -> bool {
        match self {
            Self::Refused { status, .. } => matches!(status.as_u16(), 400 | 413 | 422 | 500),
            Self::PartlyRejected { .. } => true,
            Self::Request(_) | Self::Connection(_) | Self::Deadline(_) => false,
        }
    }

    /// Returns the delay that the collector requests before the next attempt.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after: Some(delay), .. } => Some(RETRY_AFTER_MAX.min(*delay)),
            _ => None,
        }
    }
}

#[async_trait]
pub trait Shipper: Send + Sync + 'static {
    /// Returns when the collector has taken the batch. Syslog takes no spans.
    async fn ship(&self, to: &Collector, node: &NodeName, batch: Arc<Batch>) -> Result<(), ShipError>;
}

/// The real [`Shipper`].
#[derive(Debug, Clone)]
pub struct NetworkShipper {
    timings: Arc<Timings>,
    /// For HTTP and for HTTPS.
    clients: Arc<[OnceLock<reqwest::Client>; 2]>,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

impl NetworkShipper {
    pub fn new(timings: Arc<Timings>) -> Self {
        Self { timings, clients: Arc::default(), warned_at: Arc::default() }
    }

    fn log_warning(&self, warning: &str) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(warning, "the collector accepted a batch with a warning");
        }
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

#[async_trait]
impl Shipper for NetworkShipper {
    async fn ship(&self, to: &Collector, node: &NodeName, batch: Arc<Batch>) -> Result<(), ShipError> {
        let deadline = self.timings.ship_deadline;
        match (to, &*batch) {
            (Collector::Otlp { url, headers }, _) => {
                let client = self.client(url.starts_with("https:"))?;
                let post = otlp::post(client, (url, headers), node.clone(), Arc::clone(&batch));
                let response = within(deadline, Box::pin(post)).await?;
                // The status says that the batch has arrived. A retry after an unreadable body would duplicate it.
                let partial = timeout(deadline, otlp::partial_success(response, &batch)).await;
                match partial.ok().flatten() {
                    Some(otlp::PartialSuccess { rejected: rejected @ 1.., reason }) => {
                        return Err(ShipError::PartlyRejected { rejected, reason });
                    }
                    Some(otlp::PartialSuccess { reason: Some(warning), .. }) => self.log_warning(&warning),
                    _ => {}
                }
                Ok(())
            }
            (Collector::Syslog { transport, host, port }, Batch::Output(output)) => {
                Box::pin(syslog::send(*transport, (host, *port), node, output, deadline)).await
            }
            (Collector::Syslog { .. }, Batch::Spans(_)) => Ok(()),
        }
    }
}

async fn within<T, E: Into<ShipError>>(
    deadline: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, ShipError> {
    timeout(deadline, work).await.map_err(|_| ShipError::Deadline(deadline))?.map_err(Into::into)
}
