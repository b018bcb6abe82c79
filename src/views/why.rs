//! Explains why a service or task isn't in its wanted state.

use std::sync::Arc;

use mill_api::why::{Reason, Why};
use mill_control::leader::{awaited, explain, explain_spawn, is_given_up_when_lost};
use mill_control::prefetch::PrefetchState;
use mill_control::service_of;
use mill_fsm::{Alloc, StepReason, StepState};
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, AllocStatus, Ended, Failure, Phase, Workload};
use mill_scheduler::ReplicaFailure;

use super::failures::is_for_memory;
use super::{PrefetchView, View, allocs, deploys, disks, failures, missing_data, node_refusals, services};

/// Explains the current state of a workload. `None` if the state has none of this name. Log lines aren't included
/// yet.
pub fn why(view: &View<'_>, workload: &Workload) -> Option<Why> {
    let service = services::service(view, workload)?;
    let mut reasons = reasons(view, workload);
    reasons.extend(crate::mirrors::single_copies(view, workload));
    Some(Why {
        service,
        reasons,
        allocs: allocs::allocs_of(view, workload, false),
        refused: vec![],
        incidents: crate::timeline::incidents(view, Some(workload)),
    })
}

/// Lists the reasons why a workload isn't in its wanted state, most serious first: failures, replicas that can't be
/// placed, changes that a deploy left undone, changes that are merely in progress.
pub fn reasons(view: &View<'_>, workload: &Workload) -> Vec<Reason> {
    let disks = disks::reasons(view, workload);
    // All else follows from that, and its remedies are those of a node's own disk.
    if disks.iter().any(|reason| reason.hint.is_some()) {
        return disks;
    }
    let live: Vec<&Arc<Alloc>> = view
        .cluster
        .allocs_of(workload)
        .filter(|alloc| alloc.is_wanted() || holds_its_place(view, alloc))
        .collect();
    let mut failing: Vec<Reason> =
        live.iter().filter_map(|alloc| sealed(view, alloc).or_else(|| failing(view, alloc))).collect();
    failing.sort_by_key(|reason| reason.since);
    let unplaced = explain(view.cluster, &view.down, workload).map(|unplaceable| Reason {
        what: "no node can take its next replica".to_owned(),
        nodes: node_refusals(&unplaceable),
        hint: Some(match unplaceable.wants_label() {
            Some(label) => format!("`mill node label NODE {label}` lets it run on that node"),
            None => failures::volume_hint(view.cluster, &workload.project, &unplaceable)
                .or_else(|| unplaceable.rule_hint())
                .unwrap_or_else(|| {
                    "it is placed as soon as it fits; `mill nodes` shows what is free".to_owned()
                }),
        }),
        ..reason(String::new())
    });
    let coming = live.iter().filter_map(|alloc| coming(view, alloc));
    missing_data::reasons(view.cluster, workload)
        .into_iter()
        .chain(failing)
        .chain(disks)
        .chain(unplaced)
        .chain(crate::stuck_jobs::reasons(view.cluster, workload, view.now))
        .chain(spawns(view, workload))
        .chain(waits(view, workload))
        .chain(on_trial(view, workload))
        .chain(images(view, workload))
        .chain(undone(view, workload).or_else(|| last_run(view, workload)))
        .chain(coming)
        .collect()
}

/// Explains a stop-first replica on a node that is down. It has no successor until its end is known.
pub fn lost_replica(view: &View<'_>, workload: &Workload) -> Option<Reason> {
    failing(view, view.cluster.allocs_of(workload).find(|alloc| holds_its_place(view, alloc))?)
}

fn holds_its_place(view: &View<'_>, alloc: &Alloc) -> bool {
    alloc.status.phase == Phase::Lost && is_alone(view, alloc)
}

/// Tasks of this name that wait for a place.
fn spawns(view: &View<'_>, workload: &Workload) -> Vec<Reason> {
    let mine = view.cluster.waiting_spawns().filter(|spawn| spawn.workload == *workload);
    let waits = |unplaceable: mill_scheduler::Unplaceable, id: &AllocId| Reason {
        what: format!("no node can take {id}"),
        nodes: node_refusals(&unplaceable),
        hint: Some(format!("it is placed as soon as it fits; `mill kill {id}` cancels it")),
        ..reason(String::new())
    };
    mine.filter_map(|spawn| Some(waits(explain_spawn(view.cluster, &view.down, spawn)?, &spawn.id))).collect()
}

pub(crate) fn reason(what: String) -> Reason {
    Reason { what, since: None, alloc: None, next_try: None, nodes: vec![], log_tail: vec![], hint: None }
}

fn failing(view: &View<'_>, alloc: &Alloc) -> Option<Reason> {
    let (id, status) = (&alloc.id, &alloc.status);
    let end = status.last_end.as_ref().filter(|end| end.failure.is_some());
    let last = end.and_then(|end| end.failure.as_ref());
    let how = end.and_then(Ended::complaint).unwrap_or_default();
    let what = match (status.phase, last) {
        (Phase::Healthy | Phase::Running, _) if status.ailment.as_ref().is_some_and(is_for_memory) => {
            format!("{id} lost a process: {}", failures::ailment(status.ailment.as_ref()))
        }
        (Phase::Unhealthy, _) => {
            format!("{id} is unhealthy: {}", failures::ailment(status.ailment.as_ref()))
        }
        (Phase::Pending | Phase::Running, _) if status.ailment.is_some() => {
            format!("{id} isn't healthy yet: {}", failures::ailment(status.ailment.as_ref()))
        }
        (Phase::Healthy, _) if status.ailment.is_some() => {
            format!("{id} is healthy, but {}", failures::ailment(status.ailment.as_ref()))
        }
        (Phase::Lost, _) if is_alone(view, alloc) => {
            format!("{id} is on {}, which is down, and may still run there", view.node_name(alloc.node))
        }
        (Phase::Lost, _) => format!("{id} is on a node that is down"),
        (Phase::Waiting, Some(_)) => format!("{id} {how}{}", times(status.failures)),
        (Phase::Completed, Some(_)) => format!("{id} {how}, and its restart policy doesn't restart it"),
        (Phase::Pulling | Phase::Starting | Phase::Running, Some(_)) if status.failures > 0 => {
            format!("{id} {how}{}, and is started again", times(status.failures))
        }
        _ => return None,
    };
    let hint = match status.phase {
        Phase::Lost if let Some(failover) = failover_hint(view, alloc) => {
            format!("start {} again, or {failover}", view.node_name(alloc.node))
        }
        Phase::Lost if is_alone(view, alloc) => format!(
            "start {node} again; if it is permanently gone, `mill remove {node}` lets a replacement start",
            node = view.node_name(alloc.node)
        ),
        Phase::Lost if is_given_up_when_lost(view.cluster, alloc) => format!(
            "it is stop-first, so its replacement starts after {}",
            humantime::format_duration(view.timings.lost_replica_grace)
        ),
        Phase::Lost => status.phase.advice().todo.to_owned(),
        Phase::Healthy if !status.ailment.as_ref().is_some_and(is_for_memory) => {
            "`health host=…` sends the Host header that clients use; `status=\"200\"` rejects redirects"
                .to_owned()
        }
        _ => hint(status, id),
    };
    let waits = status.phase == Phase::Waiting;
    Some(Reason {
        since: Some(status.since),
        alloc: Some(id.clone()),
        next_try: waits.then(|| status.since.after(view.timings.restart_delay(status.failures))),
        hint: Some(hint),
        ..reason(what)
    })
}

/// Returns true if the alloc's successor waits for its node: no two replicas of its service run at the same time.
fn is_alone(view: &View<'_>, alloc: &Alloc) -> bool {
    if is_given_up_when_lost(view.cluster, alloc) {
        return false;
    }
    service_of(view.cluster, alloc).is_some_and(|spec| spec.update.order == UpdateOrder::StopFirst)
}

fn failover_hint(view: &View<'_>, alloc: &Alloc) -> Option<String> {
    let mut volumes =
        view.cluster.mounts_of(alloc).map(|it| mill_model::VolumeId::new(&alloc.workload.project, &it.name));
    volumes.find_map(|id| crate::standbys::failover_hint(view.cluster, &id))
}

/// Suggests how to mend what an alloc suffers from.
fn hint(status: &AllocStatus, id: &AllocId) -> String {
    let unhealthy = Failure::Unhealthy { last: String::new() };
    let last = status.last_end.as_ref().and_then(|end| end.failure.as_ref());
    let last = last.filter(|_| status.phase != Phase::Unhealthy);
    failures::hint(status.ailment.as_ref().or(last).unwrap_or(&unhealthy), Some(id))
}

fn times(failures: u32) -> String {
    match failures {
        0 | 1 => String::new(),
        failures => format!(", {failures} times in a row"),
    }
}

fn coming(view: &View<'_>, alloc: &Alloc) -> Option<Reason> {
    let (id, status) = (&alloc.id, &alloc.status);
    if status.failures > 0 || alloc.is_task && status.phase == Phase::Running {
        return None;
    }
    let what = match status.phase {
        Phase::Pending if let Some(dependency) = awaited(view.cluster, alloc).first() => {
            format!("{id} waits for `{}`, on which it depends", dependency.name)
        }
        Phase::Pending if status.ailment.is_none() => format!("{id} is placed and waits for its node"),
        Phase::Pulling => match view.pulling(alloc) {
            Some(pulling) => format!("the image of {id} is being fetched: {pulling}"),
            None => format!("the image of {id} is being fetched"),
        },
        Phase::Starting if let Some(wait) = crate::mirrors::wait_reason(view, alloc) => return Some(wait),
        Phase::Starting => format!("{id} is being started"),
        Phase::Running if status.ailment.is_none() => format!("{id} runs and isn't healthy yet"),
        _ => return None,
    };
    Some(Reason { since: Some(status.since), alloc: Some(id.clone()), ..reason(what) })
}

/// The reason of an alloc that waits for the root key. This node stands for all, since any other would have unsealed it.
fn sealed(view: &View<'_>, alloc: &Alloc) -> Option<Reason> {
    let runnable = view.cluster.runnables.get(&alloc.version.hash)?;
    let waits = view.moment.is_sealed
        && alloc.status.phase == Phase::Starting
        && !runnable.container().pins.is_empty();
    let hint = Some("run `mill unseal` with shares of the root key".to_owned());
    waits.then(|| Reason { hint, ..reason(format!("{} needs secrets, and the cluster is sealed", alloc.id)) })
}

/// Returns the condition for which a deploy waits before it begins with the workload.
fn waits(view: &View<'_>, workload: &Workload) -> Option<Reason> {
    let deploy = view.cluster.active_deploy(&workload.project)?;
    let step = deploy.steps.get(&workload.name).filter(|step| step.state == StepState::Waiting)?;
    let open =
        |name: &&mill_model::WorkloadName| deploy.steps.get(*name).is_some_and(|step| !step.state.is_ended());
    let on: Vec<String> = deploy
        .target
        .depends_on(&workload.name)
        .iter()
        .filter(open)
        .map(|name| format!("`{name}`"))
        .collect();
    let what = format!("deploy #{} waits for {} before updating it", deploy.id, on.join(", "));
    (!on.is_empty()).then(|| Reason { since: Some(step.since), ..reason(what) })
}

/// Returns the trial for whose end a deploy waits.
fn on_trial(view: &View<'_>, workload: &Workload) -> Option<Reason> {
    let deploy = view.cluster.active_deploy(&workload.project)?;
    let trial = deploy.trials().find(|trial| trial.step.name == workload.name)?;
    let (id, project) = (deploy.id, &deploy.project);
    let what = match (trial.is_canary, trial.until) {
        (true, None) => format!("deploy #{id} waits until its canaries are promoted"),
        (true, Some(_)) => format!("deploy #{id} compares its canaries with the old replicas"),
        (false, _) => format!("deploy #{id} watches the new replicas"),
    };
    let hint = format!("`mill promote {project}` continues now, and `mill deploy --cancel {id}` rolls back");
    Some(Reason { since: Some(trial.since), hint: Some(hint), ..reason(what) })
}

/// Images that a deploy waits for before anything of them is placed.
fn images(view: &View<'_>, workload: &Workload) -> Vec<Reason> {
    let Some(deploy) = view.cluster.active_deploy(&workload.project) else { return vec![] };
    let step = deploy.steps.get(&workload.name);
    let to = step.and_then(|step| step.to).map(|to| to.version);
    if view.cluster.allocs_of(workload).any(|alloc| alloc.is_wanted() && Some(alloc.version) == to) {
        return vec![];
    }
    let about = |ahead: PrefetchView| {
        let node = ahead.node;
        let (what, hint) = match (ahead.state, ahead.pulling) {
            (PrefetchState::Here, _) => return None,
            (_, Some(pulling)) => (format!("its image is being fetched on {node}: {pulling}"), None),
            (PrefetchState::UnderWay, None) => (format!("its image is being fetched on {node}"), None),
            (PrefetchState::Failing(ReplicaFailure { failures, last }), None) => (
                format!("its image can't be pulled on {node}: {last}{}", times(failures)),
                Some(failures::hint(&last, None)),
            ),
        };
        Some(Reason { since: step.map(|step| step.since), hint, ..reason(what) })
    };
    let mine = view.ahead(deploy).into_iter().filter(|ahead| ahead.name == workload.name);
    mine.filter_map(about).collect()
}

/// Returns the change that the project's last deploy left undone.
fn undone(view: &View<'_>, workload: &Workload) -> Option<Reason> {
    let project = view.cluster.projects.get(&workload.project)?;
    let last = view.cluster.deploys.get(&project.history.back()?.deploy)?;
    let step = last.steps.get(&workload.name)?;
    let said = step.reason.as_ref()?;
    let id = last.id;
    let what = match step.state {
        StepState::RolledBack => {
            format!("deploy #{id} was rolled back: {}", deploys::reason(view.cluster, last, step))
        }
        StepState::Skipped => format!("deploy #{id} skipped it: {said}"),
        _ => return None,
    };
    let alloc = match said {
        StepReason::AllocFailed { alloc, .. } => Some(alloc.clone()),
        _ => None,
    };
    let hint = match said {
        StepReason::AllocFailed { .. }
        | StepReason::FetchFailed { .. }
        | StepReason::Deadline { .. }
        | StepReason::RollbackFailed { .. }
        | StepReason::Regression(_) => failures::step_hint(view.cluster, last, step)?,
        StepReason::Dependency { name }
        | StepReason::StillUsed { name }
        | StepReason::TakenBackWith { name } => {
            format!("`mill why {}/{name}` says what is wrong there", workload.project)
        }
        StepReason::Cancelled => "deploy again if it is still wanted".to_owned(),
    };
    Some(Reason { since: Some(step.since), alloc, hint: Some(hint), ..reason(what) })
}

/// Returns the failure of a task's last run, if the task has no newer one.
fn last_run(view: &View<'_>, workload: &Workload) -> Option<Reason> {
    let runs = view.cluster.allocs_of(workload).filter(|alloc| alloc.is_task);
    let last =
        runs.max_by_key(|alloc| (alloc.placed_at, alloc.status.since)).filter(|last| !last.is_live())?;
    let (id, failure) = (&last.id, last.status.last_end.as_ref()?.failure.as_ref()?);
    let hint = Some(failures::hint(failure, Some(id)));
    let since = Some(last.status.since);
    Some(Reason { since, alloc: Some(id.clone()), hint, ..reason(format!("{id} {failure}")) })
}
