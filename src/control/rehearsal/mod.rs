//! Plans the rehearsal of a config, and says when the verification rehearses a project. The leader carries it out
//! (`leader::rehearsals`).
//!
//! # Why
//! - **Each volume is restored on the node of its original.** That satisfies the same pins and ties, and the node has the images.
//! - **Only the tasks run that the data hasn't had yet.** A seed job would reset the rows that a migration is to be tried on.

mod seal;

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_fsm::data_origin::DataOrigin;
use mill_fsm::rehearsal::{Cause, Rehearsal, RehearsedVolume};
use mill_fsm::{Change, Cluster, DeployKind, Outcome};
use mill_model::retention::DAY;
use mill_model::schedule::next_time;
use mill_model::spec::VolumeMount;
use mill_model::{NodeName, ProjectName, ProjectSpec, TaskSpec, Timestamp, VolumeId, WorkloadName};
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
    #[error("the project's name leaves no room for that of its copy, or is that of a copy")]
    Name,
    #[error("its copy can't be sealed: {0}")]
    Unsealable(Unsealable),
    #[error("the volume {0} has no backup")]
    NoBackup(VolumeId),
    #[error("the volume {0} is on {1}, which is unavailable")]
    NodeUnavailable(VolumeId, NodeName),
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
            && !task.container.persistent_volumes().any(starts_empty);
        !runs && (task.on_deploy != Some(true) && !is_awaited || is_done)
    };
    let skipped: Vec<WorkloadName> =
        target.tasks.iter().filter(is_skipped).map(|it| it.name.clone()).collect();

    let mut spec = seal::copy_of(cluster, target, &copy, &skipped).map_err(Refusal::Unsealable)?;
    for service in &mut spec.services {
        let step = steps.iter().find(|step| step.name == service.name);
        if step.and_then(|step| step.to).is_some_and(|to| to.replicas == 0) {
            service.replicas = 0;
        }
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
        let is_mounted = target.workloads().any(|(name, container, _)| {
            let anonymous = &container.options.anonymous_volumes;
            container.persistent_volumes().any(|mount| mount.name == id.name)
                || container.options.mounts.iter().any(|mount| mount.volume.as_ref() == Some(&id.name))
                || volume.owner.as_ref().is_some_and(|owner| {
                    owner.service == *name && anonymous.iter().any(|it| it.path == owner.path)
                })
        });
        if !is_mounted {
            continue;
        }
        let Some(backup) = history.latest_own(id) else {
            if is_excluded(cluster, id, volume) && cluster.backup_policy(id).is_some() {
                continue;
            }
            return Err(Refusal::NoBackup(id.clone()));
        };
        if !cluster.nodes.contains_key(&volume.node) || down.contains(&volume.node) {
            return Err(Refusal::NodeUnavailable(id.clone(), volume.node_name.clone()));
        }
        all.push(RehearsedVolume {
            name: id.name.clone(),
            backup: backup.id.clone(),
            saved_at: backup.at,
            bytes: backup.bytes,
            size: volume.size.filter(|_| volume.disk.is_none()),
            node: volume.node,
            origin: DataOrigin { owner: volume.owner.clone(), ..DataOrigin::default() },
        });
    }
    Ok(all)
}

/// Returns true if the project had this very task at that time.
fn was_deployed(cluster: &Cluster, target: &ProjectSpec, task: &TaskSpec, at: Timestamp) -> bool {
    let history = cluster.projects.get(&target.name).into_iter().flat_map(|project| &project.history);
    let last = history.filter(|past| past.outcome == Outcome::Succeeded && past.ended_at <= at).last();
    last.is_some_and(|past| past.target.tasks.contains(task))
}
