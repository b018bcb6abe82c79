//! Finds the schedule that applies to a volume, and the volumes that nothing backs up.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::retention::Tiers;
use mill_model::schedule::NEVER;
use mill_model::spec::NodeMount;
use mill_model::{ContainerSpec, ProjectName, Timestamp, VolumeId};

/// Age up to which a backup protects a volume without a schedule. A script outside of Mill may request one each week.
const UNSCHEDULED_BACKUP_AGE_MAX: Duration = Duration::from_secs(8 * 24 * 60 * 60);

/// The time of the last backup of a volume whose schedule has gone with its config. It isn't at once: after `mill down`, a user may
/// want to restore the latest backup.
const NIGHTLY: &str = "0 3 * * *";

/// Bind mounts below these paths hold sockets, devices, logs or temporary files instead of an application's data.
const SYSTEM_PATHS: [&str; 7] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/log", "/var/run"];

/// The schedule of one volume: that of its config, else the cluster's default.
pub(super) struct VolumeSchedule<'a> {
    pub(super) expression: &'a str,
    pub(super) time_zone: Option<&'a str>,
    pub(super) keep: u32,
    pub(super) tiers: Tiers,
}

pub(super) fn schedule_of<'a>(cluster: &'a Cluster, id: &VolumeId) -> Option<VolumeSchedule<'a>> {
    if cluster.is_former_directory(id)
        || is_uncleaned(cluster, id)
        || cluster.rehearsal_in(&id.project).is_some()
    {
        return None;
    }
    if let Some((_, own)) = cluster.backup_policy(id) {
        let time_zone = own.time_zone.as_deref();
        return (own.schedule != NEVER).then_some(VolumeSchedule {
            expression: &own.schedule,
            time_zone,
            keep: own.keep,
            tiers: own.tiers,
        });
    }
    let volume = cluster.volumes.get(id).filter(|volume| needs_backup(volume))?;
    let default = &cluster.backup_store.as_ref()?.schedule;
    let time_zone = default.time_zone.as_deref();
    if is_configured(cluster, id, volume) {
        let expression = default.backups.as_deref()?;
        return Some(VolumeSchedule { expression, time_zone, keep: default.keep, tiers: default.tiers });
    }

    // The volume's former config may have kept more backups. It needs another only after a later write.
    let expression = match (&volume.backups.last, default.backups.as_deref()) {
        (None, default) => default?,
        (Some(last), default) if was_written_after(cluster, id, volume, last.begun_at) => {
            default.unwrap_or(NIGHTLY)
        }
        (Some(_), _) => return None,
    };
    Some(VolumeSchedule { expression, time_zone, keep: u32::MAX, tiers: Tiers::default() })
}

/// Returns true if a container or a transfer could write to a volume after this time.
fn was_written_after(cluster: &Cluster, id: &VolumeId, volume: &Volume, time: Timestamp) -> bool {
    volume.written_until.max(volume.copied_at) > Some(time)
        || cluster.allocs.values().any(|alloc| {
            alloc.workload.project == id.project
                && (alloc.is_live() || alloc.status.since > time)
                && cluster.mounts_of(alloc).any(|mount| mount.name == id.name && !mount.read_only)
        })
}

/// Returns true if a service or task of the present config uses the volume.
pub(super) fn is_configured(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> bool {
    let Some(project) = cluster.projects.get(&id.project) else { return false };
    let services = project.services.values().map(|service| &service.spec.container);
    let containers = services.chain(project.tasks.values().map(|task| &task.spec.container));
    volume.is_host_path()
        || volume.owner.as_ref().is_some_and(|owner| project.services.contains_key(&owner.service))
        || containers.flat_map(ContainerSpec::persistent_volumes).any(|mount| mount.name == id.name)
}

/// Returns the volumes that have no backup yet, or neither a schedule nor a recent one.
pub fn unprotected(cluster: &Cluster, now: Timestamp) -> Vec<&VolumeId> {
    let is_unprotected = |(id, volume): &(&VolumeId, &Volume)| {
        !is_excluded(cluster, id, volume)
            && volume.backups.last.as_ref().is_none_or(|last| {
                schedule_of(cluster, id).is_none()
                    && is_configured(cluster, id, volume)
                    && now.since(last.begun_at) > UNSCHEDULED_BACKUP_AGE_MAX
            })
    };
    cluster.volumes.iter().filter(is_unprotected).map(|(id, _)| id).collect()
}

/// Returns true if no one expects a backup of the volume.
pub fn is_excluded(cluster: &Cluster, id: &VolumeId, volume: &Volume) -> bool {
    cluster.is_rehearsal
        || !needs_backup(volume)
        || cluster.is_former_directory(id)
        || is_uncleaned(cluster, id)
        || cluster.is_preview(&id.project)
        || cluster.backup_policy(id).is_some_and(|(_, policy)| policy.schedule == NEVER)
}

/// Returns the writable bind mounts of services that belong to no volume, each with its project.
pub fn unsaved_mounts(cluster: &Cluster) -> BTreeSet<(&ProjectName, &str)> {
    let mut unsaved = BTreeSet::new();
    for project in cluster.projects.values().filter(|_| !cluster.is_rehearsal) {
        let services = project.services.values().map(|service| &service.spec).filter(|spec| !spec.per_node);
        let mounts: Vec<&NodeMount> = services.flat_map(|spec| spec.container.writable_mounts()).collect();
        let named = mounts.iter().filter(|mount| mount.volume.is_some()).map(|mount| mount.source.as_str());
        let covered: Vec<&str> = named.chain(SYSTEM_PATHS).collect();
        let is_unsaved = |source: &&str| !covered.iter().any(|root| Path::new(source).starts_with(root));
        let sources = mounts.into_iter().map(|mount| mount.source.as_str());
        unsaved.extend(sources.filter(is_unsaved).map(|source| (&project.name, source)));
    }
    unsaved
}

/// A backup would pass a copy from another environment on to those who may not read its source. Until its project's first deploy, a
/// copy may still get a task that cleans it.
pub(super) fn is_uncleaned(cluster: &Cluster, id: &VolumeId) -> bool {
    cluster.volumes.get(id).is_some_and(|volume| volume.clean_task.is_some() || volume.copied_from.is_some())
}

/// No replica gets an outdated copy of an anonymous volume again.
pub(super) fn needs_backup(volume: &Volume) -> bool {
    !volume.is_deleted && volume.owner.as_ref().is_none_or(|owner| !owner.path.is_empty())
}
