//! Decides which tasks a deploy runs.

use std::collections::BTreeSet;

use imbl::OrdMap;
use mill_model::{RunAction, TaskSpec, WorkloadName};

use crate::deploy::{Deploy, Step};
use crate::level::RUN_ACTIONS;
use crate::project::Project;
use crate::wire::hash::task_hash;

/// Returns the tasks that a run action starts, the pending ones that a starting service needs, and those that a new config runs.
pub(super) fn due_tasks(
    level: u32,
    deploy: &Deploy,
    project: &Project,
    services: &OrdMap<WorkloadName, Step>,
) -> BTreeSet<WorkloadName> {
    let mut due =
        if deploy.kind.has_new_config() { of_config(deploy, project, services) } else { BTreeSet::new() };
    if level < RUN_ACTIONS {
        return due;
    }

    let starts = |step: &&Step| {
        step.from.is_none_or(|from| from.replicas == 0) && step.to.is_some_and(|to| to.replicas > 0)
    };
    let is_needed = |task| services.values().filter(starts).any(|step| deploy.target.needs(&step.name, task));
    for TaskSpec { name, .. } in &deploy.target.tasks {
        let runs = match deploy.kind.run_action(name) {
            Some(RunAction::Start | RunAction::Restart) => true,
            Some(RunAction::Stop) => false,
            None => {
                due.contains(name)
                    || project.tasks.get(name).is_some_and(|task| task.is_pending) && is_needed(name)
            }
        };
        if runs {
            due.insert(name.clone());
        } else {
            due.remove(name);
        }
    }
    due
}

/// Returns the changed tasks that are waited for or ask to run, and those for which a new container waits.
fn of_config(
    deploy: &Deploy,
    project: &Project,
    services: &OrdMap<WorkloadName, Step>,
) -> BTreeSet<WorkloadName> {
    let target = &deploy.target;
    let waited_for: BTreeSet<_> = target.workloads().flat_map(|(name, ..)| target.depends_on(name)).collect();
    let is_due = |spec: &&TaskSpec| {
        let known = project.tasks.get(&spec.name);
        // A task from before tasks ran automatically may be one that resets a database.
        let asks = spec.on_deploy == Some(true) && known.is_none_or(|task| task.spec.on_deploy.is_some());
        let is_new = known.is_none_or(|task| {
            task.hash != task_hash(spec) || task.is_pending && !deploy.kept.contains(&spec.name)
        });
        is_new && (asks || waited_for.contains(&spec.name))
    };
    let mut started: Vec<&WorkloadName> = target.tasks.iter().filter(is_due).map(|task| &task.name).collect();
    let mut due: BTreeSet<WorkloadName> = started.iter().copied().cloned().collect();

    let tasks: BTreeSet<&WorkloadName> = target.tasks.iter().map(|task| &task.name).collect();
    started.extend(services.values().filter(|step| step.starts_anew()).map(|step| &step.name));
    while let Some(name) = started.pop() {
        let needed = target.depends_on(name).iter().filter(|name| tasks.contains(name));
        started.extend(needed.filter(|name| due.insert((*name).clone())));
    }
    due
}
