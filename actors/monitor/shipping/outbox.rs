//! Sends batches to the collector, and keeps one that has to be sent again.

use std::sync::Arc;
use std::time::Duration;

use mill_drivers_system::error_chain;
use mill_drivers_telemetry::ship::{Batch, Collector, ShipError};
use mill_fsm::shipping as stored;
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::text::cut;
use tokio::time::{Instant, timeout_at};

use crate::kit::{JobError, JobResult};
use crate::monitor::observer::Observer;
use crate::recorder::outcome;

/// A batch with the number of its lines or spans.
pub(in crate::monitor) struct CountedBatch {
    pub(super) batch: Arc<Batch>,
    pub(super) count: u64,
}

#[derive(Default)]
pub(super) struct Outbox(Option<Retry>);

struct Retry {
    batch: CountedBatch,
    at: Instant,
    /// The collector that didn't take the batch.
    collector: Option<stored::Shipping>,
}

/// The result of one attempt to ship a batch.
enum Delivery {
    /// The batch must not be sent again.
    Done {
        rejected: u64,
    },
    /// The collector has sent `Retry-After`.
    Throttled(Duration),
    Failed,
}

impl Delivery {
    fn of_error(error: &ShipError, count: u64) -> Self {
        match error {
            ShipError::PartlyRejected { rejected, .. } => Self::Done { rejected: count.min(*rejected) },
            _ if error.is_final() => Self::Done { rejected: count },
            _ => error.retry_after().map_or(Self::Failed, Self::Throttled),
        }
    }
}

impl Outbox {
    /// Returns the batch that has to be sent again, when its time has come.
    pub(super) async fn next_retry(&mut self, observer: &Observer) -> Option<CountedBatch> {
        let Retry { batch, at, collector } = self.0.take()?;
        let mut published = observer.published.cluster.subscribe();
        // The delay doesn't apply to a new collector.
        drop(timeout_at(at, published.wait_for(|cluster| cluster.shipping != collector)).await);
        Some(batch)
    }

    /// Sends a batch once. Spans are retried only if the collector requests it.
    pub(super) async fn send(&mut self, observer: &Observer, batch: CountedBatch) -> JobResult {
        let collector = observer.cluster().shipping.clone();
        let (delivery, trouble) = offer(observer, collector.as_ref(), &batch).await;
        let is_output = matches!(*batch.batch, Batch::Output(_));
        let [lines, spans] = &mut *observer.records.shipped.tallies();
        let tally = if is_output { lines } else { spans };
        tally.trouble.clone_from(&trouble);
        let delay = match delivery {
            Delivery::Done { rejected } => {
                tally.taken += batch.count - rejected;
                tally.refused += rejected;
                None
            }
            Delivery::Throttled(delay) => Some(delay),
            Delivery::Failed => is_output.then_some(observer.timings.ship_retry),
        };
        self.0 = delay.map(|delay| Retry { batch, at: Instant::now() + delay, collector });
        match trouble {
            Some(reason) => {
                Err(JobError::new(format_args!("failed to send a batch to the collector: {reason}")))
            }
            None => Ok(format!("shipped so far: {}", tally.taken)),
        }
    }
}

/// Returns the result, with the reason if the collector didn't take all of the batch.
async fn offer(
    observer: &Observer,
    shipping: Option<&stored::Shipping>,
    CountedBatch { batch, count }: &CountedBatch,
) -> (Delivery, Option<String>) {
    let Some(shipping) = shipping else { return (Delivery::Failed, None) };
    let node = observer.node_name();
    let (delivery, trouble) = match open_collector(observer, shipping) {
        Ok(collector) => {
            match observer.backend.drivers().shipper.ship(&collector, &node, Arc::clone(batch)).await {
                Ok(()) => (Delivery::Done { rejected: 0 }, None),
                Err(error) => {
                    (Delivery::of_error(&error, *count), Some(cut(error_chain(&error), PROBLEM_CHARS_MAX)))
                }
            }
        }
        Err(reason) => (Delivery::Failed, Some(reason)),
    };
    metrics::counter!("mill_shipped_batches_total", "outcome" => outcome(trouble.is_none())).increment(1);
    (delivery, trouble)
}

/// Decrypts the collector's address. The error is the reason for which that fails.
pub(crate) fn open_collector(observer: &Observer, shipping: &stored::Shipping) -> Result<Collector, String> {
    let plain = observer.backend.drivers().seal.open(stored::Shipping::LABEL, &shipping.sealed);
    let plain = plain.map_err(|error| format!("its address can't be decrypted: {}", error_chain(&error)))?;
    serde_json::from_slice(plain.expose()).map_err(|_| "its address can't be read".to_owned())
}
