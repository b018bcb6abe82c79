//! Copies volumes as they are at one instant, on any file system: while they are written, then the last changes with their writers
//! frozen.
//!
//! A database opens such a copy as it does its files after a power loss. It can't open files that were read one after the other.

use std::collections::BTreeSet;

use futures::future::{join_all, try_join_all};
use mill_drivers::containers::{Containers, State};
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::off_thread;
use mill_drivers::tree::mirror::{Mirror, Original};
use mill_drivers::volumes::{SnapshotDirectory, Volumes as _};
use mill_fsm::Cluster;
use mill_model::{AllocId, ContainerName, Timestamp};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::save::{BackupError, Mounts};
use crate::member::MemberContext;
use crate::transfers::LivePasses;

/// Returns the copies in the order of the volumes.
pub(super) async fn take<O: NodeDrivers>(
    node: &MemberContext<O>,
    mounts: &Mounts,
) -> Result<Vec<SnapshotDirectory>, BackupError> {
    let (drivers, timings) = (node.outside.drivers(), &node.timings);
    let mut copies = vec![];
    let mut sides = vec![];
    for (id, mounted) in mounts {
        let copy = drivers.volumes().snapshot_directory(id).await;
        let copy = copy.map_err(|source| BackupError::Volume { id: id.clone(), source })?;
        tokio::fs::create_dir(copy.files()).await?;
        sides.push((Original::at(&mounted.path)?, Mirror::new(&copy.files(), None)?));
        copies.push(copy);
    }
    let pass_all =
        |sides: Vec<_>, is_last| try_join_all(sides.into_iter().map(|it| pass(it, node.now(), is_last)));
    let mut passes = LivePasses::default();
    while passes.goes_on(timings) {
        sides = pass_all(sides, false).await?;
    }
    let (before, begun) = (containers(node, mounts).await?, Instant::now());
    let running = before.iter().filter(|(_, runs)| *runs).map(|(name, _)| name.clone()).collect();
    let frozen =
        Frozen { containers: drivers.containers().clone(), names: running, rest: timings.leader_round };
    // It goes on if this work is dropped. Else a pause might take effect after the thaw.
    let frozen = tokio::spawn(frozen.freeze()).await.map_err(std::io::Error::other)??;
    let copied = timeout(timings.backup_pause_max, pass_all(sides, true)).await;
    let was_frozen = frozen.thaw().await;
    let sides = copied.map_err(|_| BackupError::PauseTooLong(timings.backup_pause_max.as_secs()))??;
    let volumes: Vec<String> = mounts.keys().map(ToString::to_string).collect();
    info!(volumes = volumes.join(","), pause = ?begun.elapsed(), "a volume's containers were paused for a backup");
    if !was_frozen || containers(node, mounts).await? != before {
        return Err(BackupError::Disturbed);
    }
    for ((original, _), copy) in sides.into_iter().zip(&copies) {
        let file = copy.change_times();
        off_thread(move || original.write_change_times(&file)).await??;
    }
    Ok(copies)
}

/// The allocs that may write to one of the volumes.
pub(super) fn writers(cluster: &Cluster, mounts: &Mounts) -> BTreeSet<AllocId> {
    let users = mounts.keys().flat_map(|id| cluster.volume_users(id));
    users.filter(|(_, mount)| !mount.read_only).map(|(alloc, _)| alloc.id.clone()).collect()
}

async fn pass(
    mut sides: (Original, Mirror),
    now: Timestamp,
    is_last: bool,
) -> std::io::Result<(Original, Mirror)> {
    sides = off_thread(move || sides.0.begin_pass(now, is_last).map(|()| sides)).await??;
    loop {
        let step = move || {
            let batch = sides.0.next_batch()?;
            sides.1.apply(&batch.changes).map(|progress| (sides, progress.ends_pass))
        };
        match off_thread(step).await?? {
            (done, true) => return Ok(done),
            (back, false) => sides = back,
        }
    }
}

/// The containers of the volumes' writers, and whether each runs.
async fn containers<O: NodeDrivers>(
    node: &MemberContext<O>,
    mounts: &Mounts,
) -> Result<Vec<(ContainerName, bool)>, BackupError> {
    let allocs = writers(&node.cluster(), mounts);
    let lists =
        try_join_all(allocs.iter().map(|alloc| node.outside.drivers().containers().list(alloc))).await?;
    Ok(lists
        .into_iter()
        .flatten()
        .map(|found| (found.name, matches!(found.state, State::Running { .. })))
        .collect())
}

/// Containers that are thawed when this value is dropped, at the latest.
struct Frozen<C: Containers> {
    containers: C,
    names: Vec<ContainerName>,
    /// Pause before a runtime that doesn't answer is asked again.
    rest: std::time::Duration,
}

impl<C: Containers> Frozen<C> {
    async fn freeze(self) -> Result<Self, BackupError> {
        let results = join_all(self.names.iter().map(|name| self.containers.pause(name))).await;
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(self)
    }

    /// Returns true if all were frozen until now.
    async fn thaw(mut self) -> bool {
        let results = join_all(self.names.iter().map(|name| self.containers.resume(name))).await;
        let mut failed = results.iter().map(Result::is_err);
        self.names.retain(|_| failed.next().unwrap_or(true));
        self.names.is_empty()
    }
}

impl<C: Containers> Drop for Frozen<C> {
    fn drop(&mut self) {
        for ContainerName { alloc, .. } in std::mem::take(&mut self.names) {
            let (containers, rest) = (self.containers.clone(), self.rest);
            // To list a container thaws it, and is no error if it isn't frozen.
            tokio::spawn(async move {
                while let Err(error) = containers.list(&alloc).await {
                    warn!(%alloc, %error, "a container that a backup has paused isn't thawed yet; another attempt follows");
                    tokio::time::sleep(rest).await;
                }
            });
        }
    }
}
