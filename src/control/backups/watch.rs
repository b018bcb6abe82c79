//! Reports the volumes whose backups have shrunk or stopped (see [`mill_fsm::backup_watch`]).

use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::backup_watch::Shrink;
use mill_fsm::level::BACKUP_HISTORY;
use mill_fsm::volume::Volume;
use mill_model::names::VolumeName;
use mill_model::retention::DAY;
use mill_model::schedule::{Schedule, time_zone};
use mill_model::spec::paths_overlap;
use mill_model::text::{short_id, space};
use mill_model::{Timestamp, Timings, VolumeId};

use super::schedule::{is_configured, needs_backup, schedule_of};

/// Steps of a schedule that are compared. With one for each day they cover a month.
const SAMPLED_STEPS: usize = 32;

/// Shortest step. It is less than a day, because summer time shortens one.
const STEP_MIN: Duration = Duration::from_hours(22);

/// Returns the longest time between two backups of a volume's schedule, in whole days.
pub fn interval_days(cluster: &Cluster, id: &VolumeId, now: Timestamp) -> Option<u32> {
    let volume = cluster.volumes.get(id)?;
    if cluster.level < BACKUP_HISTORY || !is_configured(cluster, id, volume) {
        return None;
    }
    let schedule = schedule_of(cluster, id)?;
    let zone = time_zone(schedule.time_zone)?;
    let times: Schedule = schedule.expression.parse().ok()?;

    let mut time = times.next_after(now, zone.clone())?;
    let mut longest = Duration::ZERO;
    for _ in 0..SAMPLED_STEPS {
        let next = times.next_after(time.after(STEP_MIN), zone.clone())?;
        longest = longest.max(next.since(time));
        time = next;
    }
    let hours = longest.as_secs() / 3600;
    u32::try_from(hours.saturating_sub(1).div_ceil(24)).ok()
}

pub(super) fn shrunk(cluster: &Cluster, id: &VolumeId) -> Option<String> {
    let shrinks = &cluster.backup_watches.get(id)?.shrinks;
    let Shrink { good, bytes } = shrinks.last()?;
    let earlier = shrinks.iter().rev().skip(1).map(|it| format!(", and so is {}", short_id(&it.good.id)));
    Some(format!(
        "{id} went from {} to {}; the backup {} from {} is kept{}",
        space(good.bytes.0),
        space(bytes.0),
        short_id(&good.id),
        good.begun_at,
        earlier.collect::<Vec<_>>().concat()
    ))
}

pub(super) fn stopped(cluster: &Cluster, id: &VolumeId, now: Timestamp, timings: &Timings) -> Option<String> {
    let watch = cluster.backup_watches.get(id)?;
    let days = watch.interval_days?;
    let last = watch.last.begun_at;
    let is_overdue = |since: Timestamp| since.after(DAY * days).after(timings.backup_overdue_after) <= now;
    if !cluster.volumes.get(id).is_some_and(|volume| is_in_use(cluster, id, volume)) {
        let new = successor(cluster, id)?;
        // From its first scheduled backup on, it has a record of its own.
        let is_watched = cluster
            .backup_watches
            .get(&new)
            .is_some_and(|it| it.interval_days.is_some_and(|own| own <= days));
        let has_none =
            schedule_of(cluster, &new).is_none() || is_overdue(cluster.volumes.get(&new)?.created_at);
        return (!is_watched && has_none)
            .then(|| format!("{id} was replaced by {new}, which lacks its schedule"));
    }

    if schedule_of(cluster, id).is_none() {
        return Some(format!("{id} has lost its schedule; its last backup is from {last}"));
    }
    is_overdue(last).then(|| format!("{id} has had none since {last}, although it had a shorter interval"))
}

/// Returns the volume that a service has where an earlier version had this one.
fn successor(cluster: &Cluster, id: &VolumeId) -> Option<VolumeId> {
    let project = cluster.projects.get(&id.project)?;
    project.history.iter().rev().flat_map(|past| &past.target.services).find_map(|earlier| {
        let path =
            &earlier.container.persistent_volumes().find(|it| it.name == id.name && !it.read_only)?.path;
        let mut mounts = project.services.get(&earlier.name)?.spec.container.persistent_volumes();
        let present = mounts.find(|it| it.path == *path && it.name != id.name)?;
        Some(VolumeId::new(&id.project, &present.name))
    })
}

/// A directory is in use while a service writes to it, also if its mount no longer names the volume.
fn is_in_use(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> bool {
    let Some(path) = &volume.directory else {
        return needs_backup(volume) && is_configured(cluster, id, volume);
    };
    let services = cluster.projects.get(&id.project).into_iter().flat_map(|it| it.services.values());
    let mut mounts = services.flat_map(|service| service.spec.container.writable_mounts());
    let is_saved_as_another = |name: &Option<VolumeName>| name.as_ref().is_some_and(|it| *it != id.name);
    !volume.is_deleted && mounts.any(|it| paths_overlap(&it.source, path) && !is_saved_as_another(&it.volume))
}
