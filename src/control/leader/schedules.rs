//! Starts tasks at their scheduled times.
//!
//! The state has no clock of its own for a schedule. The next start follows from the task's last scheduled run, which is kept for
//! as long as the schedule is. So a new leader neither repeats a start nor loses one, and many missed times make one late start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_fsm::transfer::TransferKind;
use mill_fsm::{Cluster, Command, Outcome, Project, Spawn};
use mill_model::schedule::{Schedule, time_zone};
use mill_model::spec::Overlap;
use mill_model::{ProjectName, TaskSpec, Timestamp, Workload};

use super::placement::Placer;
use super::spawns::is_undeployed;
use super::{Decision, LeaderInput};

/// Stands for the user who asked for a run. No token can have this name.
const BY_SCHEDULE: &str = "its schedule";

/// Time within which `mill volume restore --all` begins the restore of the next volume.
const NEXT_RESTORE_WITHIN: Duration = Duration::from_secs(15);

/// The last run that its schedule has started, of each task that has one.
pub fn last_runs(cluster: &Cluster) -> BTreeMap<&Workload, &Arc<Spawn>> {
    let mut last: BTreeMap<&Workload, &Arc<Spawn>> = BTreeMap::new();
    for spawn in cluster.spawns.values().filter(|spawn| spawn.by == BY_SCHEDULE) {
        let task = cluster
            .projects
            .get(&spawn.workload.project)
            .and_then(|project| project.tasks.get(&spawn.workload.name));
        let is_newer = last.get(&spawn.workload).is_none_or(|known| known.asked_at < spawn.asked_at);
        if is_newer && task.is_some_and(|task| task.spec.schedule.is_some()) {
            last.insert(&spawn.workload, spawn);
        }
    }
    last
}

/// The first scheduled time of a task that has had no start. It is past if the start is late.
pub fn next_run(cluster: &Cluster, workload: &Workload, last: Option<&Spawn>) -> Option<Timestamp> {
    let project = cluster.projects.get(&workload.project).filter(|_| !cluster.is_rehearsal)?;
    let spec = &project.tasks.get(&workload.name)?.spec;
    let schedule: Schedule = spec.schedule.as_ref()?.parse().ok()?;
    let ends = cluster
        .allocs_of(workload)
        .map(|run| if run.is_live() { cluster.time } else { run.status.since.min(cluster.time) });
    let skipped_until = ends.max().filter(|_| spec.overlap == Overlap::Skip);
    let from = [last.map(|last| last.asked_at), skipped_until]
        .into_iter()
        .flatten()
        .fold(in_force_since(project, spec), Ord::max);
    schedule.next_after(from, time_zone(spec.time_zone.as_deref())?)
}

pub(super) fn start_due(facts: &LeaderInput<'_>, placing: &mut Placer<'_>, decision: &mut Decision) {
    let cluster = facts.cluster;
    let last = last_runs(cluster);
    let tasks = cluster
        .projects
        .values()
        .flat_map(|project| project.tasks.values().map(move |task| (project, &task.spec)));
    for (project, spec) in tasks.filter(|(_, spec)| spec.schedule.is_some()) {
        let workload = Workload { project: project.name.clone(), name: spec.name.clone() };
        let last = last.get(&workload).map(|last| last.as_ref());
        let runs = spec.overlap != Overlap::Allow && cluster.allocs_of(&workload).any(|run| run.is_live());
        if runs || last.is_some_and(|last| cluster.is_waiting(last)) || is_undeployed(cluster, &project.name)
        {
            continue;
        }
        if let Some(until) = held_by_restore(facts, &project.name) {
            decision.wake_at(until);
            continue;
        }
        match next_run(cluster, &workload, last) {
            Some(due) if due <= facts.now => decision.commands.push(Command::SpawnTask {
                id: placing.fresh_id(&workload),
                project: workload.project,
                spec: Arc::clone(spec),
                by: BY_SCHEDULE.to_owned(),
            }),
            Some(due) => decision.wake_at(due),
            None => {}
        }
    }
}

/// Returns the time until which a project's tasks wait, because they might see only a part of its restored volumes.
fn held_by_restore(facts: &LeaderInput<'_>, project: &ProjectName) -> Option<Timestamp> {
    let transfers = facts.cluster.transfers.values().filter(|it| it.project == *project);
    let restores = transfers.filter(|it| matches!(it.kind, TransferKind::Restore { .. }));
    let last_end = restores.map(|it| it.ended_at().unwrap_or(facts.now)).max()?;
    Some(last_end.after(NEXT_RESTORE_WITHIN)).filter(|until| facts.now < *until)
}

/// The end of the first deploy since which a task has had its present schedule.
fn in_force_since(project: &Project, spec: &TaskSpec) -> Timestamp {
    let is_same = |task: &TaskSpec| {
        (&task.name, &task.schedule, &task.time_zone) == (&spec.name, &spec.schedule, &spec.time_zone)
    };
    let past = project.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded);
    let first = past.take_while(|past| past.target.tasks.iter().any(is_same)).last();
    first.map_or(project.changed_at, |past| past.ended_at)
}
