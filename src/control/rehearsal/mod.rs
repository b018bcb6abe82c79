//! Plans the rehearsal of a config, and says when the verification rehearses a project. The leader carries it out
//! (`leader::rehearsals`).
//!
//! # Why
//! - **Each volume is restored on the node of its original.** That satisfies the same pins and ties, and the node has the images.
//! - **Only the jobs run that the data hasn't had yet.** A seed job would reset the rows that a migration is to be tried on.

mod seal;

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_fsm::anonymous::VolumeOwner;
use mill_fsm::data_origin::DataOrigin;
use mill_fsm::rehearsal::{Cause, Rehearsal, RehearsedVolume};
use mill_fsm::transfer::{TransferKind, TransferState};
use mill_fsm::{Change, Cluster, DeployKind, Outcome};
use mill_model::backup::Snapshot;
use mill_model::names::VolumeName;
use mill_model::retention::DAY;
use mill_model::schedule::next_time;
use mill_model::spec::VolumeMount;
use mill_model::{
    ContainerSpec, NodeName, ProjectName, ProjectSpec, ServiceSpec, TaskSpec, Timestamp, VolumeId, Workload,
    WorkloadName,
};
use thiserror::Error;

pub use self::seal::{Reach, Unsealable};
use crate::backups::{History, is_excluded};
use crate::leader::DownNodes;

/// The deploy that is rehearsed.
pub struct RehearsedDeploy {
    pub cause: Cause,
    pub target: Arc<ProjectSpec>,
    pub kind: DeployKind,
    pub kept: BTreeSet<WorkloadName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    #[error("the project's name is too long for that of its copy, or is that of a copy")]
    Name,
    #[error("the project `{0}` has the name of its copy")]
    NameTaken(ProjectName),
    #[error("its copy can't be sealed: {0}")]
    Unsealable(Unsealable),
    #[error("the volume {0} has no backup")]
    NoBackup(VolumeId),
    #[error("the volume {0} has got other data since its last backup")]
    OutdatedBackup(VolumeId),
    #[error("the volume {0} is on {1}, which is unavailable")]
    NodeUnavailable(VolumeId, NodeName),
    #[error("all of its services are scaled to zero")]
    NoReplicas,
}

/// Returns a rehearsal that can begin. Its pins have the copy's name, and the original's versions.
///
/// # Errors
/// The copy can't be sealed, or lacks data.
pub fn plan(
    cluster: &Cluster,
    history: &History<'_>,
    down: &DownNodes,
    deploy: &RehearsedDeploy,
) -> Result<Rehearsal, Refusal> {
    let target = &deploy.target;
    let copy =
        target.name.rehearsal_copy().filter(|_| target.name.rehearsed().is_none()).ok_or(Refusal::Name)?;
    if is_name_taken(cluster, &target.name) {
        return Err(Refusal::NameTaken(copy));
    }
    let volumes = volumes(cluster, history, down, target)?;

    let steps = cluster.preview(target, deploy.kind.clone(), &deploy.kept);
    let saved_at = volumes.iter().map(|volume| volume.saved_at).min().unwrap_or(cluster.time);
    let starts_empty = |mount: &VolumeMount| {
        cluster.volumes.contains_key(&VolumeId::new(&target.name, &mount.name))
            && volumes.iter().all(|volume| volume.name != mount.name)
    };
    let is_skipped = |task: &&TaskSpec| {
        let runs = steps.iter().any(|step| step.name == task.name && step.change == Change::Run);
        let is_awaited = target.workloads().any(|(name, ..)| target.depends_on(name).contains(&task.name));
        let is_done = was_deployed(cluster, target, task, saved_at)
            && !task.container.persistent_volumes().any(starts_empty)
            && !prepares_services_without_data(target, &task.depends_on, &volumes);
        !runs && (task.on_deploy != Some(true) && !is_awaited || is_done)
    };
    let skipped: Vec<WorkloadName> =
        target.tasks.iter().filter(is_skipped).map(|it| it.name.clone()).collect();

    let mut spec = seal::copy_of(cluster, target, &copy, &skipped).map_err(Refusal::Unsealable)?;
    for service in &target.services {
        let is_done = has_completed(cluster, &target.name, service, saved_at)
            && !steps.iter().any(|step| step.name == service.name && step.starts_anew())
            && !service.container.persistent_volumes().any(starts_empty)
            && !prepares_services_without_data(target, &service.depends_on, &volumes);
        if is_done && let Some(copy) = spec.services.iter_mut().find(|it| it.name == service.name) {
            copy.replicas = 0;
        }
    }
    // A verification also starts the services that are stopped, or it would prove nothing of their data.
    for service in spec.services.iter_mut().filter(|_| deploy.cause != Cause::Verification) {
        let step = steps.iter().find(|step| step.name == service.name);
        if step.and_then(|step| step.to).is_some_and(|to| to.replicas == 0) {
            service.replicas = 0;
        }
    }
    if deploy.cause == Cause::Verification && spec.services.iter().all(|it| it.replicas == 0) {
        return Err(Refusal::NoReplicas);
    }
    Ok(Rehearsal {
        cause: deploy.cause.clone(),
        begun_at: cluster.time,
        volumes,
        target: Some(Arc::new(spec)),
        deploy: None,
        restored_at: None,
        end: None,
    })
}

/// Returns the project that the verification rehearses next, with its time. They take turns, because each needs a second copy of
/// its data.
pub fn next_verification(cluster: &Cluster) -> Option<(Timestamp, &ProjectName)> {
    let schedule = &cluster.writable_store()?.schedule;
    let expression = schedule.verification.as_ref()?;
    let is_busy = |it: &Rehearsal| it.cause == Cause::Verification && it.end.is_none();
    if cluster.rehearsals.values().any(is_busy) {
        return None;
    }
    let due = |project: &ProjectName| match cluster.verified_starts.get(project) {
        None => Some(Timestamp(0)),
        Some(last) => {
            let next = next_time(expression, schedule.time_zone.as_deref(), last.at)?;
            Some(if last.failure.is_some() { next.min(last.at.after(DAY)) } else { next })
        }
    };
    let is_ready = |project: &&ProjectName| {
        cluster.projects.get(*project).is_some_and(|it| !it.services.is_empty())
            && cluster.open_deploys(project).next().is_none()
            && (!cluster.has_copy(project) || is_name_taken(cluster, project))
    };
    schedule.rehearsed.iter().filter(is_ready).filter_map(|project| Some((due(project)?, project))).min()
}

/// Returns true if an ordinary project has the name of the copy. The verification must then fail, and not wait for ever.
fn is_name_taken(cluster: &Cluster, project: &ProjectName) -> bool {
    project.rehearsal_copy().is_some_and(|copy| {
        let has_volume = cluster.volumes.iter().any(|(id, it)| id.project == copy && !it.is_deleted);
        let exists =
            has_volume || cluster.projects.contains_key(&copy) || cluster.origins.contains_key(&copy);
        exists && cluster.rehearsal_in(&copy).is_none()
    })
}

/// Lists the existing volumes that the config mounts, with their latest backups. One that is excluded from backups starts empty.
fn volumes(
    cluster: &Cluster,
    history: &History<'_>,
    down: &DownNodes,
    target: &ProjectSpec,
) -> Result<Vec<RehearsedVolume>, Refusal> {
    let mut all = vec![];
    for (id, volume) in cluster.volumes.iter().filter(|(id, it)| id.project == target.name && !it.is_deleted)
    {
        let owner = volume.owner.as_ref();
        if !target.workloads().any(|(name, container, _)| mounts((name, container), &id.name, owner)) {
            continue;
        }
        let Some(backup) = history.latest_own(id) else {
            if is_excluded(cluster, id, volume) && cluster.backup_policy(id).is_some() {
                continue;
            }
            return Err(Refusal::NoBackup(id.clone()));
        };
        if is_replaced_since(cluster, history, id, backup) {
            return Err(Refusal::OutdatedBackup(id.clone()));
        }
        if !cluster.nodes.contains_key(&volume.node) || down.contains(&volume.node) {
            return Err(Refusal::NodeUnavailable(id.clone(), volume.node_name.clone()));
        }
        all.push(RehearsedVolume {
            name: id.name.clone(),
            backup: backup.id.clone(),
            saved_at: backup.at,
            bytes: backup.bytes,
            size: if volume.is_cloud() { None } else { volume.size },
            node: volume.node,
            origin: DataOrigin { owner: volume.owner.clone(), ..DataOrigin::default() },
        });
    }
    Ok(all)
}

/// Returns true if a restore, a revert or an import has discarded the data of this backup.
fn is_replaced_since(cluster: &Cluster, history: &History<'_>, id: &VolumeId, saved: &Snapshot) -> bool {
    let last = cluster.transfers.values().rfind(|it| {
        it.has(id)
            && matches!(it.kind, TransferKind::Restore { .. } | TransferKind::Import)
            && matches!(it.state, TransferState::Done { at, .. } if at > saved.at)
    });
    last.is_some_and(|it| match &it.kind {
        // The transfer names one backup of its set.
        TransferKind::Restore { backup } => {
            !history.set(saved).into_iter().flatten().any(|it| it.id == *backup)
        }
        _ => true,
    })
}

fn mounts(
    (name, container): (&WorkloadName, &ContainerSpec),
    volume: &VolumeName,
    owner: Option<&VolumeOwner>,
) -> bool {
    let anonymous = &container.options.anonymous_volumes;
    container.persistent_volumes().any(|mount| mount.name == *volume)
        || container.options.mounts.iter().any(|mount| mount.volume.as_ref() == Some(volume))
        || owner
            .is_some_and(|owner| owner.service == *name && anonymous.iter().any(|it| it.path == owner.path))
}

/// Returns true if a job waits for services, and none of them gets a backup. Its work, such as a broker's topics, is then in no backup.
fn prepares_services_without_data(
    target: &ProjectSpec,
    depends_on: &[WorkloadName],
    volumes: &[RehearsedVolume],
) -> bool {
    let has_data = |service: &ServiceSpec| {
        volumes
            .iter()
            .any(|it| mounts((&service.name, &service.container), &it.name, it.origin.owner.as_ref()))
    };
    let services = || depends_on.iter().filter_map(|name| target.service(name));
    services().next().is_some() && !services().any(has_data)
}

/// Returns true if all replicas of a service had exited with 0 by that time.
fn has_completed(cluster: &Cluster, project: &ProjectName, service: &ServiceSpec, at: Timestamp) -> bool {
    let workload = Workload { project: project.clone(), name: service.name.clone() };
    let mut replicas = cluster.allocs_of(&workload).filter(|it| it.is_wanted() && !it.is_task).peekable();
    replicas.peek().is_some()
        && replicas.all(|it| it.completed_with().is_some_and(|end| end.failure.is_none() && end.at <= at))
}

/// Returns true if the project had this very task at that time, and hasn't run it since. Its mounted files may have changed.
pub(crate) fn was_deployed(cluster: &Cluster, target: &ProjectSpec, task: &TaskSpec, at: Timestamp) -> bool {
    let history = cluster.projects.get(&target.name).into_iter().flat_map(|project| &project.history);
    let last = history.filter(|past| past.outcome == Outcome::Succeeded && past.ended_at <= at).last();
    let workload = Workload { project: target.name.clone(), name: task.name.clone() };
    last.is_some_and(|past| past.target.tasks.contains(task))
        && cluster.allocs_of(&workload).all(|run| run.placed_at <= at)
}
