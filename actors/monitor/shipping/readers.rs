//! Reads the output of this node's allocs in batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{BoxStream, SelectAll};
use futures::{StreamExt as _, future};
use mill_drivers_system::error_chain;
use mill_drivers_telemetry::logs::{LogError, Query};
use mill_drivers_telemetry::ship::ServiceOutput;
use mill_fsm::Alloc;
use mill_model::AllocId;
use mill_model::limits::{PROBLEM_CHARS_MAX, SHIPPED_BYTES_MAX, SHIPPED_LINES_MAX};
use mill_model::text::cut;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::positions::Positions;
use crate::monitor::observer::Observer;

/// The output of this node's allocs.
#[derive(Default)]
pub(super) struct Readers {
    output: SelectAll<BoxStream<'static, Result<ServiceOutput, (AllocId, LogError)>>>,
    /// For each alloc that is or was read, the token that ends the reading once all is read.
    complete: BTreeMap<AllocId, CancellationToken>,
    /// The reason why a log couldn't be read since the last look. Each look opens such a log again.
    pub(super) unreadable: Option<String>,
}

impl Readers {
    /// Begins to read new allocs, and forgets those that the cluster has forgotten.
    pub(super) async fn follow_allocs(&mut self, observer: &Observer, positions: &mut Positions) {
        let cluster = observer.cluster();
        self.unreadable = None;
        positions.allocs.retain(|id, _| cluster.allocs.contains_key(id));
        self.complete.retain(|id, complete| {
            if cluster.allocs.get(id).is_none_or(|alloc| !alloc.is_live()) {
                complete.cancel();
            }
            cluster.allocs.contains_key(id)
        });
        let is_new = |alloc: &&Arc<Alloc>| {
            !observer.is_elsewhere(&cluster, alloc) && !self.complete.contains_key(&alloc.id)
        };
        for alloc in cluster.allocs.values().filter(is_new).collect::<Vec<_>>() {
            let ((since, mut unshipped), service) = (positions.resume(&alloc.id), alloc.workload.clone());
            let query = Query {
                since: Some(since),
                follow: true,
                pause: Some(observer.timings.ship_every),
                ..Query::default()
            };
            let id = alloc.id.clone();
            let output = match observer.backend.logs().read(&id, query).await {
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
    pub(super) async fn read_until(&mut self, deadline: Instant) -> (Vec<ServiceOutput>, usize) {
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
