//! Suggests remedies for failures.

use mill_fsm::volume_kind::Backing;
use mill_fsm::{Cluster, Deploy, Obstacle, Step, StepReason};
use mill_model::{AllocId, Failure, NodeName, ProjectName, VolumeId};
use mill_scheduler::{NodeMismatch, NodeUnavailable, Unplaceable};

/// Describes the result of the check that made an alloc unhealthy, in words that follow "unhealthy". A node of an
/// earlier version doesn't report the result.
pub fn ailment(failure: Option<&Failure>) -> String {
    match failure {
        Some(Failure::Unhealthy { last }) => last.clone(),
        Some(other) => other.to_string(),
        None => "its health check fails".to_owned(),
    }
}

/// Returns true for a process that the kernel killed because memory ran out.
pub const fn is_for_memory(failure: &Failure) -> bool {
    matches!(failure, Failure::OutOfMemory | Failure::NodeOutOfMemory)
}

/// Suggests how a user can fix the failure.
pub fn hint(failure: &Failure, alloc: Option<&AllocId>) -> String {
    let name = alloc.map_or("NAME", AllocId::as_str);
    let todo = match failure {
        // Another name is meant there: the secret's.
        Failure::SecretUnavailable { secret, .. } => {
            failure.advice().todo.replace("NAME", &secret.secret.to_string())
        }
        _ => failure.advice().todo.replace("NAME", name),
    };
    match failure {
        Failure::Exited { code: 126 | 127 } => {
            format!("a shell exits with 126 or 127 when it can't run a command; {todo}")
        }
        _ => todo,
    }
}

/// Suggests what to do about a step of a deploy that failed by itself.
pub fn step_hint(cluster: &Cluster, deploy: &Deploy, step: &Step) -> Option<String> {
    let (todo, has_run) = match step.reason.as_ref()? {
        StepReason::AllocFailed { alloc, failure } => {
            let has_run = matches!(
                failure,
                Failure::Exited { .. }
                    | Failure::Signalled { .. }
                    | Failure::Unhealthy { .. }
                    | Failure::TimedOut
            );
            (hint(failure, Some(alloc)), has_run || is_for_memory(failure))
        }
        StepReason::FetchFailed { node, failure: Failure::Runtime { .. } } => {
            (full_disk_hint(node, step), false)
        }
        StepReason::FetchFailed { failure, .. } => (hint(failure, None), false),
        StepReason::Deadline { obstacle: Some(Obstacle::NoPlace { .. }), .. } => (
            "reserve fewer resources or add capacity: `mill nodes` shows the free capacity, and \
             `mill plan` checks whether the project fits"
                .to_owned(),
            false,
        ),
        StepReason::Deadline { obstacle: Some(Obstacle::Pulling { node }), .. } => (
            format!(
                "check the connection from {node} to the registry. Only a very large image needs a \
                 longer `update deadline=…`"
            ),
            false,
        ),
        StepReason::Deadline { obstacle: None, .. } => {
            let logs = format!("`mill logs {}/{} --all` shows its logs", deploy.project, step.name);
            (format!("{logs}; if it needs more time to start, raise `update deadline=…`"), true)
        }
        // Neither version has reached the data.
        StepReason::RollbackFailed { cause, failure: Some(failure @ Failure::Runtime { .. }) }
            if matches!(**cause, StepReason::AllocFailed { failure: Failure::Runtime { .. }, .. }) =>
        {
            (hint(failure, None), false)
        }
        StepReason::RollbackFailed { cause, .. } if matches!(**cause, StepReason::FetchFailed { .. }) => {
            ("the new version hasn't run; deploy again when the cause is fixed".to_owned(), false)
        }
        StepReason::RollbackFailed { .. } => (failed_rollback_hint(deploy, step), false),
        StepReason::Regression(_) => (
            format!("`mill logs {}/{} --all` shows the logs of both versions", deploy.project, step.name),
            false,
        ),
        StepReason::Dependency { .. }
        | StepReason::StillUsed { .. }
        | StepReason::TakenBackWith { .. }
        | StepReason::Cancelled => return None,
    };
    let Some(volume) = fresh_volume(cluster, deploy, step).filter(|_| has_run) else { return Some(todo) };
    Some(format!(
        "{todo}. This was its first start with the volume {volume}, which may now hold partially \
         initialized data: to start with an empty volume, run `mill volume delete {volume}` before \
         the next deploy"
    ))
}

fn full_disk_hint(node: &NodeName, step: &Step) -> String {
    let name = &step.name;
    format!(
        "its replica keeps running. Free disk space on {node}, and try again. If it can start without that, first run \
         `mill stop {name}`, or `mill down {name}` to delete the container's own files too"
    )
}

fn failed_rollback_hint(deploy: &Deploy, step: &Step) -> String {
    let logs = format!("`mill logs {}/{} --all` shows the logs of both versions", deploy.project, step.name);
    if deploy.target.service(&step.name).is_some_and(|spec| spec.container.is_stateful()) {
        format!(
            "the new version may have changed the data: deploy a version that can read it, or restore a backup. {logs}"
        )
    } else {
        format!("{logs}; deploy again when the cause is fixed")
    }
}

/// Returns the remedy for a replica whose volume is on a node that takes no replicas.
pub fn volume_hint(cluster: &Cluster, project: &ProjectName, unplaceable: &Unplaceable) -> Option<String> {
    let (volume, node, reason) = unplaceable.waits_for_volume()?;
    let id = VolumeId::new(project, volume);
    let is_away = matches!(reason, None | Some(NodeMismatch::Unready(NodeUnavailable::Down)));
    if let Some(failover) = crate::standbys::failover_hint(cluster, &id).filter(|_| is_away) {
        let event = if reason.is_some() { "is back" } else { "joins again with its disk" };
        return Some(format!("it runs again when {node} {event}. Or {failover}"));
    }
    if let Some(salvage) = crate::mirrors::salvage_hint(cluster, &id).filter(|_| is_away) {
        return Some(salvage);
    }

    let other = match cluster.backing(&id) {
        // The data has outlived its node, and a reset would have the provider destroy it.
        Some(Backing::Cloud) => {
            return is_away.then(|| {
                format!(
                    "the provider still has the data, and Mill attaches it to another node in its region. `mill volume release {id}` does that now, or says why no node can take it"
                )
            });
        }
        Some(Backing::HostPath) => format!(
            "copy the directory to a node yourself, run `mill volume reset {id}`, and deploy with `place node`"
        ),
        Some(Backing::Directory | Backing::Image) | None => {
            format!("`mill volume reset {id}` starts with an empty volume")
        }
    };
    let reset = format!("`mill volume restore {id}` restores its last backup, or {other}");
    match reason {
        None => Some(format!(
            "it runs again when the machine that was {node} joins with its disk. If that is lost, {reset}"
        )),
        Some(NodeMismatch::Unready(NodeUnavailable::Down)) => Some(format!(
            "it runs again when {node} is back, which has the only copy of the volume. If its disk is lost: `mill remove {node}`, then {reset}"
        )),
        Some(NodeMismatch::Volume { node: other, is_removed: false, .. }) => {
            Some(format!("its volumes must be on one node; run `mill volume move {id} {other}`"))
        }
        Some(_) => None,
    }
}

/// A volume that this deploy has made for the step's service or task alone.
fn fresh_volume(cluster: &Cluster, deploy: &Deploy, step: &Step) -> Option<VolumeId> {
    let service =
        deploy.target.services.iter().find(|spec| spec.name == step.name).map(|spec| &spec.container);
    let container = service.or_else(|| {
        deploy.target.tasks.iter().find(|spec| spec.name == step.name).map(|spec| &spec.container)
    })?;
    let is_fresh = |id: &VolumeId| {
        let created =
            cluster.volumes.get(id).filter(|volume| !volume.is_deleted).map(|volume| volume.created_at);
        created >= deploy.started_at && deploy.ended_at.is_none_or(|end| created <= Some(end))
    };
    let mut ids = container
        .persistent_volumes()
        .filter(|mount| !mount.shared)
        .map(|mount| VolumeId::new(&deploy.project, &mount.name));
    ids.find(is_fresh)
}
