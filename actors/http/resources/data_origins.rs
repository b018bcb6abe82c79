//! Gives the copies of a restore or a revert their origins, and keeps a copy that isn't cleaned from being served or read.

use mill_api::{ApiError, Code};
use mill_drivers_storage::volumes::ReplacedCopy;
use mill_fsm::Cluster;
use mill_fsm::anonymous::VolumeOwner;
use mill_fsm::data_origin::DataOrigin;
use mill_fsm::level::DATA_ORIGINS;
use mill_fsm::transfer::Transfer;
use mill_model::backup::Snapshot;
use mill_model::volume::ReplicaPath;
use mill_model::{ProjectName, VolumeId};

use crate::caller::Caller;
use crate::router::Answer;

/// `backups` begins with the backup of the volume `id`. The others are of the volumes that were saved with it.
pub(super) fn add_to_restore(
    cluster: &Cluster,
    transfer: &mut Transfer,
    id: &VolumeId,
    backups: &[Snapshot],
) {
    if cluster.level < DATA_ORIGINS {
        return;
    }
    for (index, (used_at, saved)) in backups.iter().filter_map(|it| Some((it.at, it.volume()?))).enumerate() {
        let target = if index == 0 { id } else { &saved.id };
        let mut origin = DataOrigin::default();
        if saved.id == *target {
            origin.created_at = saved.created_at;
            origin.owner = saved.replica.clone().map(|ReplicaPath { service, slot, path }| VolumeOwner {
                service,
                slot,
                path,
                used_at,
            });
        } else if saved.id.project != target.project {
            let recorded = cluster.origins.get(&target.project).and_then(|it| it.clean_task.clone());
            transfer.clean_task = transfer.clean_task.take().or(recorded);
            // Without services, the next deploy may still name a task.
            if transfer.clean_task.is_some() || !has_services(cluster, &target.project) {
                origin.copied_from = Some(saved.id.project.clone());
            }
        }
        if transfer.has(target) {
            transfer.origins.insert(target.name.clone(), origin);
        }
    }
}

/// Makes the restored anonymous volumes take their places from the present ones (see `Cluster::reclaim_place`).
pub(super) fn mark_as_newest(transfer: &mut Transfer) {
    let stamp = transfer.stamp();
    for owner in transfer.origins.values_mut().filter_map(|origin| origin.owner.as_mut()) {
        owner.used_at = stamp;
    }
}

pub(super) fn add_to_revert(cluster: &Cluster, transfer: &mut Transfer, copies: &[ReplacedCopy]) {
    if cluster.level < DATA_ORIGINS {
        return;
    }
    for ReplacedCopy { volume, replaced_at, is_standby, .. } in copies {
        let origin = if *is_standby {
            cluster.origin_at(volume, *replaced_at)
        } else {
            cluster.former_origin(volume, *replaced_at).cloned()
        };
        transfer.origins.extend(origin.map(|origin| (volume.name.clone(), origin)));
    }

    // Of two volumes that had one place, the one that was deleted first had it at the time that the revert returns to.
    let known = transfer.origins.clone();
    let owner_of = |copy: &ReplacedCopy| known.get(&copy.volume.name)?.owner.as_ref();
    for copy in copies {
        let earlier = copies.iter().filter(|other| other.replaced_at < copy.replaced_at);
        if let Some(owner) = transfer.origins.get_mut(&copy.volume.name).and_then(|it| it.owner.as_mut())
            && earlier.filter_map(owner_of).any(|other| other.has_place_of(owner))
        {
            owner.path.clear();
        }
    }
}

/// Refuses a copy that must be cleaned first, if the project's services would start with it.
pub(super) fn check_copy(cluster: &Cluster, transfer: &Transfer) -> Answer<()> {
    let project = &transfer.project;
    let Some(task) = transfer.clean_tasks().next().filter(|_| has_services(cluster, project)) else {
        return Ok(());
    };
    Err(ApiError::new(Code::Conflict, format!("`{project}` would serve the data before it is cleaned"))
        .because(format!("it comes from another environment, and `{task}` runs only in a deploy"))
        .hint(format!("run `mill down -p {project}`, repeat this command, and deploy again")))
}

/// Refuses a caller who would get at the data of a project that the token doesn't cover.
pub(crate) fn check_access(cluster: &Cluster, caller: &Caller, project: &ProjectName) -> Answer<()> {
    let Some(source) = cluster.uncleaned_sources(project).find(|source| !caller.role.deploys(source)) else {
        return Ok(());
    };
    Err(ApiError::new(Code::Forbidden, format!("`{project}` has data of `{source}` that isn't cleaned yet"))
        .because(format!("this token isn't a deployer of `{source}`"))
        .hint(format!("have one deploy it, or delete the copy with `mill down -p {project} --volumes`")))
}

fn has_services(cluster: &Cluster, project: &ProjectName) -> bool {
    cluster.claimed_services().any(|(service, _)| service.project == *project)
}
