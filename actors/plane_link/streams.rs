//! Tracks the existing streams and the processes that hold their pipes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_control::node::Outputs;
use mill_drivers_system::error_chain;
use mill_drivers_telemetry::logs::{LogError, Logs, PipeHandle, Stream, StreamName};
use mill_model::{AllocId, Bytes, ContainerName, Workload};
use mill_rpc::v1;
use tracing::warn;

use super::OutputPipes;
use crate::plane::{LogStream, stream_name};

/// A stream that isn't drained.
struct Open {
    _held: PipeHandle,
    /// An earlier daemon's: this one doesn't know what that told the plane.
    found: bool,
    ended: bool,
    /// The first revision of the tables that said so.
    ended_in: Option<u64>,
}

/// All streams that aren't drained.
pub(super) struct Streams {
    logs: Arc<dyn Logs>,
    open: BTreeMap<StreamName, Open>,
    /// Forgotten allocs whose logs are retired once their pipes are drained.
    forgotten: BTreeSet<AllocId>,
}

impl Streams {
    /// Those whose pipes an earlier daemon left.
    pub(super) async fn found(logs: Arc<dyn Logs>) -> Result<Self, LogError> {
        let mut open = BTreeMap::new();
        for name in logs.pipes().await? {
            let _held = logs.hold(&name).await?;
            open.insert(name, Open { _held, found: true, ended: false, ended_in: None });
        }
        Ok(Self { logs, open, forgotten: BTreeSet::new() })
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    /// Makes and holds a container's pipes.
    pub(super) async fn open(
        &mut self,
        container: &ContainerName,
        workload: &Workload,
        log_size: Option<Bytes>,
    ) -> Result<OutputPipes, LogError> {
        self.forgotten.remove(&container.alloc);
        if let Some(size) = log_size {
            self.logs.set_size(&container.alloc, size.0).await?;
        }
        for name in both(container) {
            let _held = self.logs.hold(&name).await?;
            self.open.insert(name, Open { _held, found: false, ended: false, ended_in: None });
        }
        if let Err(error) = self.logs.set_owner(&container.alloc, workload).await {
            warn!(%container, %error, "failed to record the service of a log; it is tried again later");
        }
        let fifo = |stream| self.logs.fifo(&of(container, stream));
        Ok(OutputPipes { stdout: fifo(Stream::Stdout), stderr: fifo(Stream::Stderr) })
    }

    pub(super) fn ended(&mut self, container: &ContainerName) {
        for name in both(container) {
            if let Some(open) = self.open.get_mut(&name) {
                open.ended = true;
            }
        }
    }

    /// Ends streams of containers that are gone, forgets allocs that are; says whether there was any.
    pub(super) async fn compare(&mut self, outputs: &Outputs) -> bool {
        let mut any = false;
        for (name, open) in &mut self.open {
            if !open.ended && !outputs.may_come(&name.alloc, name.incarnation) {
                open.ended = true;
                any = true;
            }
        }
        let with_logs = match self.logs.allocs().await {
            Ok(allocs) => allocs,
            Err(error) => {
                warn!(%error, "failed to list logs; those of removed allocs are kept");
                vec![]
            }
        };
        for alloc in with_logs.into_iter().filter(|alloc| !outputs.may_be_read(alloc)) {
            self.forget(alloc).await;
            any = true;
        }
        any
    }

    /// The streams as the plane is told them.
    pub(super) fn table(&mut self, revision: u64) -> Vec<LogStream> {
        let streams = self.open.iter_mut().map(|(name, open)| {
            if open.ended {
                open.ended_in.get_or_insert(revision);
            }
            LogStream { name: name.clone(), fifo: self.logs.fifo(name), ended: open.ended }
        });
        streams.collect()
    }

    /// The streams of ours that the plane has drained. What it says of an earlier run of the same name is no news:
    /// a start that failed is tried again under its name.
    pub(super) fn drained(&self, status: &v1::StatusResponse) -> Vec<StreamName> {
        let named = status.drained.iter().filter_map(|id| stream_name(id).ok());
        let ours = named.filter(|name| {
            self.open.get(name).is_some_and(|open| {
                open.found || open.ended_in.is_some_and(|revision| status.installed_revision >= revision)
            })
        });
        ours.collect()
    }

    /// Lets go of a drained stream's pipe and removes it.
    pub(super) async fn release(&mut self, name: &StreamName) {
        self.open.remove(name);
        if let Err(error) = self.logs.release(name).await {
            warn!(stream = %name, %error, "a drained pipe can't be removed");
        }
        self.retire_if_drained(&name.alloc).await;
    }

    /// Ends the streams of an alloc. Its logs stay in place until the plane has copied the last lines from their pipes.
    pub(super) async fn forget(&mut self, alloc: AllocId) {
        for (_, open) in self.open.iter_mut().filter(|(name, _)| name.alloc == alloc) {
            open.ended = true;
        }
        self.forgotten.insert(alloc.clone());
        self.retire_if_drained(&alloc).await;
    }

    async fn retire_if_drained(&mut self, alloc: &AllocId) {
        if self.open.keys().any(|name| name.alloc == *alloc) || !self.forgotten.remove(alloc) {
            return;
        }
        if let Err(error) = self.logs.retire(alloc).await {
            warn!(%alloc, error = error_chain(&error), "failed to retire an alloc's logs");
        }
    }
}

fn of(container: &ContainerName, stream: Stream) -> StreamName {
    StreamName { alloc: container.alloc.clone(), incarnation: container.incarnation, stream }
}

fn both(container: &ContainerName) -> [StreamName; 2] {
    Stream::ALL.map(|stream| of(container, stream))
}
