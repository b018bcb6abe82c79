//! Follows the container whose network a sidecar uses.
//!
//! # Why
//! A network namespace lives for one run of its owner. Docker leaves a sidecar in the old one, without a connection. Mill restarts it.

use std::os::unix::fs::MetadataExt as _;

use mill_drivers_runtime::containers::{Containers, State};
use mill_model::{AllocId, ContainerName, Timings};
use tokio::time::sleep;

/// Waits until an alloc has a running container, and returns that.
pub(super) async fn running(
    containers: &dyn Containers,
    alloc: &AllocId,
    timings: &Timings,
) -> ContainerName {
    let mut attempts: u32 = 0;
    loop {
        // A runtime that doesn't answer is reported elsewhere.
        let found = containers.list(alloc).await.unwrap_or_default().into_iter();
        let running = found.filter(|it| matches!(it.state, State::Running { .. })).map(|it| it.name);
        if let Some(name) = running.max_by_key(|name| name.incarnation) {
            return name;
        }
        attempts = attempts.saturating_add(1);
        sleep(timings.runtime_delay(attempts)).await;
    }
}

/// Returns when the owner runs in another network namespace than the sidecar.
pub(super) async fn until_separated(
    containers: &dyn Containers,
    sidecar: &ContainerName,
    owner: &AllocId,
    timings: &Timings,
) {
    let namespace =
        async |name: ContainerName| Some(containers.open_network(&name).await.ok()?.metadata().ok()?.ino());
    loop {
        let run = running(containers, owner, timings).await;
        match (namespace(sidecar.clone()).await, namespace(run.clone()).await) {
            (Some(own), Some(of_owner)) if own != of_owner => return,
            // After an error, too, the next round finds out what runs.
            (Some(_), Some(_)) => drop(containers.wait(&run).await),
            _ => {}
        }
        sleep(timings.runtime_delay(1)).await;
    }
}
