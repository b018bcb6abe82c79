//! Measures the use of the node's disks.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mill_actors::backend::DiskUse;
use mill_api::top::DiskSpace;
use mill_drivers::disk_survey::{DiskShares, DiskSurvey};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_system::{data_directory, host};
use mill_model::Bytes;
use mill_model::limits::DISK_FILLING_PERCENT;

pub(super) async fn measure(drivers: &Drivers, home: &Path, survey: &DiskSurvey) -> DiskUse {
    let mut allocs = drivers.scratch.used().await.unwrap_or_else(|error| {
        tracing::debug!(%error, "the disk use of ephemeral volumes can't be read");
        BTreeMap::new()
    });
    for (container, layer) in drivers.containers.disk_use().await {
        let used = allocs.entry(container.alloc).or_default();
        *used = Bytes(used.0.saturating_add(layer.0));
    }

    let space = space_at(home);
    let mut shares = BTreeMap::new();
    if let Some(space) = space.filter(|space| space.percent() >= DISK_FILLING_PERCENT) {
        let snapshots = drivers.images.disk().await.map(|disk| disk.path);
        if let Some(found) = survey.get(home, snapshots).await {
            shares = by_kind(found, allocs.values().map(|bytes| bytes.0).sum(), space.used.0);
        }
    }

    let volumes = home.join(data_directory::VOLUMES);
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let volume_space = if device(&volumes) == device(home) { space } else { space_at(&volumes) };
    DiskUse { space, volume_space, allocs, shares }
}

fn space_at(path: &Path) -> Option<DiskSpace> {
    let disk = host::disk(path)?;
    Some(DiskSpace { used: Bytes(disk.size.0.saturating_sub(disk.free.0)), size: disk.size })
}

/// `written` is the space of all allocs. The part of it that isn't in the scratch directory is among containerd's snapshots.
fn by_kind(found: DiskShares, written: u64, used: u64) -> BTreeMap<String, Bytes> {
    let in_snapshots = written.saturating_sub(found.scratch).min(found.snapshots);
    let known = [
        ("volumes", found.volumes),
        ("logs", found.logs),
        ("images", found.pushed_images + found.snapshots - in_snapshots),
        ("layers", found.scratch + in_snapshots),
    ];
    let other = used.saturating_sub(known.iter().map(|(_, bytes)| bytes).sum());
    known.into_iter().chain([("other", other)]).map(|(kind, bytes)| (kind.to_owned(), Bytes(bytes))).collect()
}
