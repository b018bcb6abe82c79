//! Pauses the containers that write to volumes, while the last changes are copied.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use mill_drivers_runtime::containers::{ContainerError, Containers, State};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::NamedLocks;
use mill_model::{AllocId, ContainerName};
use mill_volume::{OperationError, OperationResult, Reply, WriterOperation};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use super::failed;
use crate::member::MemberContext;

/// The resources of one pause.
#[derive(Default)]
pub(super) struct Writers {
    locks: Vec<OwnedMutexGuard<()>>,
    frozen: Option<Frozen>,
}

/// Containers that are resumed when this value is dropped, at the latest.
struct Frozen {
    containers: Arc<dyn Containers>,
    names: Vec<ContainerName>,
    since: Instant,
    /// Pause before a runtime that doesn't answer is asked again.
    retry_after: Duration,
    guard: Arc<PauseGuard>,
}

/// Keeps other activities and the daemon's exit waiting until all containers are resumed.
struct PauseGuard {
    _locks: Vec<OwnedMutexGuard<()>>,
    _pause: watch::Receiver<()>,
}

impl Writers {
    pub(super) fn are_paused(&self) -> bool {
        self.frozen.as_ref().is_some_and(|frozen| !frozen.names.is_empty())
    }

    pub(super) async fn execute(
        &mut self,
        node: &MemberContext,
        locks: &NamedLocks,
        operation: WriterOperation,
    ) -> OperationResult {
        let drivers = &node.outside.drivers;
        match operation {
            WriterOperation::CountStarts(volumes) => {
                Ok(Reply::Starts(volumes.iter().map(|id| drivers.volumes.writer_starts(id)).sum()))
            }
            WriterOperation::ListRunning(allocs) => {
                // All activities lock in the same order, so they can't block each other for ever.
                for alloc in &allocs {
                    self.locks.push(locks.take(alloc.as_str()).await);
                }
                list_running(&*drivers.containers, &allocs).await.map(Reply::Containers).map_err(not_paused)
            }
            WriterOperation::Freeze(names) => {
                let frozen = Frozen {
                    containers: drivers.containers.clone(),
                    names,
                    since: Instant::now(),
                    retry_after: node.timings.leader_round,
                    guard: Arc::new(PauseGuard {
                        _locks: std::mem::take(&mut self.locks),
                        _pause: node.published.pauses.subscribe(),
                    }),
                };
                // It continues if the activity is cancelled. Else a pause might take effect after the containers were resumed.
                self.frozen = Some(tokio::spawn(frozen.pause()).await.map_err(failed)?.map_err(not_paused)?);
                Ok(Reply::Done)
            }
            WriterOperation::Thaw => match self.frozen.take() {
                Some(frozen) => Ok(Reply::Found(frozen.thaw().await)),
                None => Ok(Reply::Found(false)),
            },
        }
    }
}

impl Frozen {
    async fn pause(self) -> Result<Self, ContainerError> {
        let results = join_all(self.names.iter().map(|name| self.containers.pause(name))).await;
        results.into_iter().collect::<Result<(), _>>().map(|()| self)
    }

    /// Returns true if all were paused until now.
    async fn thaw(mut self) -> bool {
        let results = join_all(self.names.iter().map(|name| self.containers.resume(name))).await;
        for ContainerName { alloc, .. } in &self.names {
            info!(%alloc, pause = ?self.since.elapsed(), "a container was paused to copy its volumes");
        }
        let mut failed = results.iter().map(Result::is_err);
        self.names.retain(|_| failed.next().unwrap_or(true));
        self.names.is_empty()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Without a runtime the daemon is ending. The next one resumes them when it lists them.
        let Ok(runtime) = Handle::try_current() else { return };
        for ContainerName { alloc, .. } in std::mem::take(&mut self.names) {
            let containers = self.containers.clone();
            let retry_after = self.retry_after;
            let guard = Arc::clone(&self.guard);
            // The task outlives the volume's actor. Listing a container resumes it, and is no error if it isn't paused.
            runtime.spawn(async move {
                while let Err(error) = containers.list(&alloc).await {
                    warn!(%alloc, %error, "a paused container can't be resumed yet; retrying");
                    tokio::time::sleep(retry_after).await;
                }
                drop(guard);
            });
        }
    }
}

async fn list_running(
    containers: &dyn Containers,
    allocs: &BTreeSet<AllocId>,
) -> Result<Vec<ContainerName>, ContainerError> {
    let found = try_join_all(allocs.iter().map(|alloc| containers.list(alloc))).await?.into_iter().flatten();
    Ok(found.filter(|it| matches!(it.state, State::Running { .. })).map(|it| it.name).collect())
}

fn not_paused(error: impl std::error::Error) -> OperationError {
    OperationError::failed(format_args!("its containers can't be paused: {}", error_chain(&error)))
}
