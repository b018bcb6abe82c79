//! Ships the output of this node's containers, and the spans of its ingress, while the cluster has a collector.
//!
//! # Why
//! The log files are the queue. While a collector takes nothing, one batch waits in memory and nothing more is read, so neither a
//! container nor the daemon feels it.

mod outbox;
mod positions;
mod readers;

use std::sync::Arc;

use mill_drivers_system::process::AtomicFile;
use mill_drivers_telemetry::ship::Batch;
use mill_fsm::Cluster;
use mill_model::Timestamp;
use tokio::time::{Instant, sleep};

use outbox::{CountedBatch, Outbox};
use positions::Positions;
use readers::Readers;

use super::observer::Observer;
use crate::kit::{Job, JobResult};

pub(super) struct LogShipping {
    observer: Arc<Observer>,
    /// `None` while the cluster has no collector.
    reading: Option<Reading>,
    outbox: Outbox,
}

/// The progress since shipping was turned on.
struct Reading {
    file: AtomicFile,
    positions: Positions,
    is_saved: bool,
    readers: Readers,
    next_look: Instant,
}

pub(super) struct TraceShipping {
    observer: Arc<Observer>,
    outbox: Outbox,
}

impl LogShipping {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        Self { observer, reading: None, outbox: Outbox::default() }
    }
}

impl Job for LogShipping {
    type Work = CountedBatch;

    async fn next(&mut self) -> CountedBatch {
        let observer = &*self.observer;
        let mut batch = self.outbox.next_retry(observer).await;
        loop {
            let since = shipping_since(&observer.cluster());
            if self.reading.take_if(|reading| Some(reading.positions.since) != since).is_some() {
                batch = None;
                *observer.records.shipped.tallies() = Default::default();
            }
            if let Some(batch) = batch {
                return batch;
            }
            match (&mut self.reading, since) {
                (Some(reading), _) => batch = reading.read(observer).await,
                (None, Some(since)) => self.reading = Some(Reading::resume(observer, since).await),
                (None, None) => until_shipping(observer).await,
            }
        }
    }

    async fn run(&mut self, batch: CountedBatch) -> JobResult {
        self.outbox.send(&self.observer, batch).await
    }
}

impl Reading {
    async fn resume(observer: &Observer, since: Timestamp) -> Self {
        let file = AtomicFile::at(observer.data_dir().join("shipped.json"));
        // Without its positions a node ships all that it has again.
        let stored = file.read().await.ok().flatten().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let positions = stored
            .filter(|it: &Positions| it.since == since)
            .unwrap_or(Positions { since, ..Positions::default() });
        Self { file, positions, is_saved: true, readers: Readers::default(), next_look: Instant::now() }
    }

    /// Reads for up to one interval. The caller has shipped all earlier batches.
    async fn read(&mut self, observer: &Observer) -> Option<CountedBatch> {
        if self.next_look <= Instant::now() {
            self.next_look = Instant::now() + observer.timings.ship_every;
            self.readers.follow_allocs(observer, &mut self.positions).await;
            // On a full disk they stay in memory, and are saved later.
            if !self.is_saved
                && let Ok(bytes) = serde_json::to_vec(&self.positions)
            {
                self.is_saved = self.file.write(bytes).await.is_ok();
            }
        }
        let (output, lines) = self.readers.read_until(self.next_look).await;
        observer.records.shipped.note_unreadable(self.readers.unreadable.clone());
        output.iter().for_each(|output| self.positions.pass(&output.chunk));
        self.is_saved &= lines == 0;
        (lines > 0).then(|| CountedBatch { batch: Arc::new(Batch::Output(output)), count: lines as u64 })
    }
}

impl TraceShipping {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        Self { observer, outbox: Outbox::default() }
    }
}

impl Job for TraceShipping {
    type Work = CountedBatch;

    async fn next(&mut self) -> CountedBatch {
        let observer = &*self.observer;
        if let Some(batch) = self.outbox.next_retry(observer).await {
            return batch;
        }
        loop {
            until_shipping(observer).await;
            sleep(observer.timings.ship_every).await;
            if observer.cluster().shipping.as_ref().is_none_or(|shipping| shipping.traced_per_million == 0) {
                let [_, spans] = &mut *observer.records.shipped.tallies();
                spans.trouble = None;
                continue;
            }
            let spans = observer.backend.take_spans().await;
            if !spans.is_empty() {
                return CountedBatch { count: spans.len() as u64, batch: Arc::new(Batch::Spans(spans)) };
            }
        }
    }

    async fn run(&mut self, batch: CountedBatch) -> JobResult {
        self.outbox.send(&self.observer, batch).await
    }
}

fn shipping_since(cluster: &Cluster) -> Option<Timestamp> {
    cluster.shipping.as_ref().map(|shipping| shipping.since)
}

async fn until_shipping(observer: &Observer) {
    drop(observer.published.cluster.subscribe().wait_for(|cluster| cluster.shipping.is_some()).await);
}
