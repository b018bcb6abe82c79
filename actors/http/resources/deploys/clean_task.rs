//! Keeps a copy of another environment's data from being served before its task has cleaned it.
//!
//! The volume remembers the task, because a rollback or the file of an older branch may not name it.

use mill_api::{ApiError, Code};
use mill_fsm::{Change, Cluster};
use mill_model::ServiceSpec;

use super::apply::DeployIntent;

pub(super) fn check(cluster: &Cluster, wanted: &DeployIntent) -> Result<(), ApiError> {
    let target = &wanted.target;
    let is_copying =
        cluster.active_transfers().any(|it| it.project == target.name && it.clean_tasks().next().is_some());
    if is_copying && target.services.iter().any(ServiceSpec::is_public) {
        return Err(ApiError::new(
            Code::Conflict,
            format!("data that isn't cleaned is still being copied to `{}`", target.name),
        )
        .hint("try again when `mill volume list` shows that the restore has ended"));
    }

    for (id, volume) in target.containers().flat_map(|container| cluster.volumes_of(&target.name, container))
    {
        let of_file = wanted
            .origin
            .iter()
            .filter(|_| volume.copied_from.is_some())
            .find_map(|it| it.clean_task.as_ref());
        let Some(task) = volume.clean_task.as_ref().or(of_file).filter(|_| !volume.is_deleted) else {
            continue;
        };
        let steps = cluster.preview(target, wanted.kind.clone(), &wanted.kept);
        let runs = wanted.kind.has_new_config()
            && !target.may_fail(task)
            && steps.iter().any(|step| step.name == *task && step.change == Change::Run);
        let mut public = target.services.iter().filter(|service| service.is_public());
        if let Some(early) = public.find(|service| {
            !runs || !service.depends_on.contains(task) || target.is_optional(&service.name, task)
        }) {
            return Err(ApiError::new(
                Code::Conflict,
                format!("`{}` would serve data that isn't cleaned", early.name),
            )
            .because(format!(
                "the volume {id} is a copy from another environment, and `{task}` hasn't succeeded on it"
            ))
            .hint(format!(
                "deploy a file with `clean-task: {task}`, or delete the copy with `mill volume delete {id}`"
            )));
        }
    }
    Ok(())
}
