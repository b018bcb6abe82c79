//! Ships the output of this node's containers, and the spans of its ingress, while the cluster has a collector.
//!
//! # Why
//! The log files are the queue. While a collector takes nothing, one batch waits in memory and nothing more is read, so neither a
//! container nor the daemon feels it.

mod positions;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{BoxStream, SelectAll};
use futures::{StreamExt as _, future};
use mill_api::shipping::NodeShipping;
use mill_drivers::error_chain;
use mill_drivers::logs::{LogError, Logs as _, Query};
use mill_drivers::process::AtomicFile;
use mill_drivers::ship::{Batch, ServiceOutput, ShipError, Shipper as _};
use mill_fsm::Alloc;
use mill_model::limits::{PROBLEM_CHARS_MAX, SHIPPED_BYTES_MAX, SHIPPED_LINES_MAX};
use mill_model::text::cut;
use mill_model::{AllocId, NodeName, Timestamp};
use positions::Positions;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::backend::Backend;
use crate::http::resources::shipping::open;
use crate::http::server::Server;
use crate::recorder::outcome;

/// The work so far, for those who ask.
#[derive(Default)]
pub(in crate::http) struct ShippingTallies(Mutex<[Tally; 2]>);

/// The work with lines, or with spans.
#[derive(Default)]
struct Tally {
    taken: u64,
    refused: u64,
    trouble: Option<String>,
    /// The reason why an alloc's log can't be read.
    unreadable: Option<String>,
}

impl ShippingTallies {
    pub(in crate::http) fn of(&self, node: NodeName) -> NodeShipping {
        let [lines, spans] = &*self.tallies();
        let trouble = lines.trouble.clone().or_else(|| lines.unreadable.clone());
        let trouble = trouble.or_else(|| Some(format!("traces: {}", spans.trouble.as_ref()?)));
        NodeShipping { node, lines: lines.taken, spans: spans.taken, refused_lines: lines.refused, trouble }
    }

    fn note_unreadable(&self, reason: Option<String>) {
        let [lines, _] = &mut *self.tallies();
        if let Some(reason) = reason.as_ref().filter(|_| lines.unreadable.is_none()) {
            warn!(reason, "output can't be shipped");
        }
        lines.unreadable = reason;
    }

    fn tallies(&self) -> MutexGuard<'_, [Tally; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) async fn ship<B: Backend>(server: Server<B>) {
    let mut published = server.published.cluster.subscribe();
    let since = |cluster: &mill_fsm::Cluster| cluster.shipping.as_ref().map(|shipping| shipping.since);
    loop {
        let current = since(&published.borrow_and_update());
        let work = async {
            match current {
                Some(since) => drop(future::join(ship_output(&server, since), ship_spans(&server)).await),
                None => future::pending().await,
            }
        };
        tokio::select! {
            () = work => {}
            changed = async { published.wait_for(|cluster| since(cluster) != current).await.map(drop) } => {
                if changed.is_err() {
                    future::pending::<()>().await;
                }
            }
        }
        *server.caches.shipped.tallies() = Default::default();
    }
}

async fn ship_spans<B: Backend>(server: &Server<B>) {
    loop {
        sleep(server.timings.ship_every).await;
        if server.cluster().shipping.as_ref().is_none_or(|shipping| shipping.traced_per_million == 0) {
            let [_, spans] = &mut *server.caches.shipped.tallies();
            spans.trouble = None;
            continue;
        }
        let spans = server.backend.take_spans().await;
        if let count @ 1.. = spans.len() {
            deliver(server, Batch::Spans(spans), count).await;
        }
    }
}

async fn ship_output<B: Backend>(server: &Server<B>, since: Timestamp) {
    let file = AtomicFile::at(server.data_dir().join("shipped.json"));
    // Without its positions a node ships all that it has again.
    let stored = file.read().await.ok().flatten().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let mut positions = stored
        .filter(|it: &Positions| it.since == since)
        .unwrap_or(Positions { since, ..Positions::default() });
    let (mut readers, mut is_saved, mut next_look) = (Readers::default(), true, Instant::now());
    loop {
        if next_look <= Instant::now() {
            next_look = Instant::now() + server.timings.ship_every;
            readers.follow_allocs(server, &mut positions).await;
            // On a full disk they stay in memory, and are saved later.
            if let Some(bytes) = (!is_saved).then(|| serde_json::to_vec(&positions).ok()).flatten() {
                is_saved = file.write(bytes).await.is_ok();
            }
        }
        let (output, lines) = readers.read_until(next_look).await;
        server.caches.shipped.note_unreadable(readers.unreadable.clone());
        output.iter().for_each(|output| positions.pass(&output.chunk));
        if lines > 0 {
            deliver(server, Batch::Output(output), lines).await;
        }
        is_saved &= lines == 0;
    }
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

/// Ships a batch of `count` records, with retries. Spans are retried only if the collector requests it.
async fn deliver<B: Backend>(server: &Server<B>, batch: Batch, count: usize) {
    let batch = Arc::new(batch);
    let mut published = server.published.cluster.subscribe();
    loop {
        let shipping = server.cluster().shipping.clone();
        let delay = match offer(server, &batch, count as u64).await {
            Delivery::Throttled(delay) => delay.max(server.timings.ship_every),
            Delivery::Failed if matches!(*batch, Batch::Output(_)) => server.timings.ship_retry,
            Delivery::Failed | Delivery::Done { .. } => return,
        };
        // The delay doesn't apply to a new collector.
        drop(timeout(delay, published.wait_for(|cluster| cluster.shipping != shipping)).await);
    }
}

/// Sends a batch once, and records the result.
async fn offer<B: Backend>(server: &Server<B>, batch: &Arc<Batch>, count: u64) -> Delivery {
    let cluster = server.cluster();
    let node = server.node_name();
    let Some(shipping) = &cluster.shipping else { return Delivery::Failed };
    let (trouble, delivery) = match open(server, shipping) {
        Ok(collector) => match server.backend.shipper().ship(&collector, &node, Arc::clone(batch)).await {
            Ok(()) => (None, Delivery::Done { rejected: 0 }),
            Err(error) => {
                (Some(cut(error_chain(&error), PROBLEM_CHARS_MAX)), Delivery::of_error(&error, count))
            }
        },
        Err(reason) => (Some(reason), Delivery::Failed),
    };
    metrics::counter!("mill_shipped_batches_total", "outcome" => outcome(trouble.is_none())).increment(1);
    let [lines, spans] = &mut *server.caches.shipped.tallies();
    let tally = if matches!(**batch, Batch::Output(_)) { lines } else { spans };
    match (&tally.trouble, &trouble) {
        (None, Some(reason)) => warn!(reason, "the collector takes no batch"),
        (Some(_), None) => info!("the collector takes batches again"),
        _ => {}
    }
    if let Delivery::Done { rejected } = delivery {
        tally.taken += count - rejected;
        tally.refused += rejected;
    }
    tally.trouble = trouble;
    delivery
}

/// The output of this node's allocs.
#[derive(Default)]
struct Readers {
    output: SelectAll<BoxStream<'static, Result<ServiceOutput, (AllocId, LogError)>>>,
    /// For each alloc that is or was read, the token that ends the reading once all is read.
    complete: BTreeMap<AllocId, CancellationToken>,
    /// The reason why a log couldn't be read since the last look. Each look opens such a log anew.
    unreadable: Option<String>,
}

impl Readers {
    /// Begins to read new allocs, and forgets those that the cluster has forgotten.
    async fn follow_allocs<B: Backend>(&mut self, server: &Server<B>, positions: &mut Positions) {
        let cluster = server.cluster();
        self.unreadable = None;
        positions.allocs.retain(|id, _| cluster.allocs.contains_key(id));
        self.complete.retain(|id, complete| {
            if cluster.allocs.get(id).is_none_or(|alloc| !alloc.is_live()) {
                complete.cancel();
            }
            cluster.allocs.contains_key(id)
        });
        let is_new = |alloc: &&Arc<Alloc>| {
            !server.is_elsewhere(&cluster, alloc) && !self.complete.contains_key(&alloc.id)
        };
        for alloc in cluster.allocs.values().filter(is_new).collect::<Vec<_>>() {
            let ((since, mut unshipped), service) = (positions.resume(&alloc.id), alloc.workload.clone());
            let query = Query {
                since: Some(since),
                follow: true,
                pause: Some(server.timings.ship_every),
                ..Query::default()
            };
            let id = alloc.id.clone();
            let output = match server.backend.logs().read(&id, query).await {
                Ok(output) => output,
                Err(error) => {
                    self.fail(&id, &error);
                    continue;
                }
            };
            self.complete.insert(id.clone(), output.when_complete());
            let output = output.filter_map(move |chunk| {
                let chunk = chunk.map(&mut unshipped).map_err(|error| (id.clone(), error)).transpose();
                future::ready(
                    chunk.map(|chunk| Ok(ServiceOutput { service: service.clone(), chunk: chunk? })),
                )
            });
            self.output.push(output.boxed());
        }
    }

    /// Notes an error, which is the last item of an alloc's output.
    fn fail(&mut self, alloc: &AllocId, error: &LogError) {
        self.complete.remove(alloc);
        self.unreadable = Some(cut(error_chain(error), PROBLEM_CHARS_MAX));
    }

    /// Reads a batch, and counts its lines.
    async fn read_until(&mut self, deadline: Instant) -> (Vec<ServiceOutput>, usize) {
        let (mut batch, mut bytes, mut lines) = (vec![], 0, 0);
        while bytes < SHIPPED_BYTES_MAX && lines < SHIPPED_LINES_MAX {
            match timeout_at(deadline, self.output.next()).await {
                Ok(Some(Err((alloc, error)))) => self.fail(&alloc, &error),
                Ok(Some(Ok(output))) => {
                    (bytes, lines) = (bytes + output.chunk.bytes.len(), lines + output.lines().count());
                    batch.push(output);
                }
                Ok(None) => {
                    tokio::time::sleep_until(deadline).await;
                    break;
                }
                Err(_) => break,
            }
        }
        (batch, lines)
    }
}
