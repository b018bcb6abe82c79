//! Shows the runs of scheduled tasks that hold up the later ones.

use std::time::Duration;

use mill_api::status::Alarm;
use mill_api::why::Reason;
use mill_fsm::{Alloc, Cluster};
use mill_model::schedule::next_time;
use mill_model::spec::Overlap;
use mill_model::{Timestamp, Workload};

use crate::warnings::Warning;
use crate::why::reason;

/// A shorter run is no problem. A job that is started every minute often works for several, and relies on the skipped starts.
const STUCK_AFTER: Duration = Duration::from_hours(1);

pub(crate) fn warnings(cluster: &Cluster, now: Timestamp) -> Vec<Warning> {
    let mut warnings = vec![];
    for project in cluster.projects.values() {
        for name in project.tasks.keys() {
            let workload = Workload { project: project.name.clone(), name: name.clone() };
            if let Some((run, due)) = stuck_run(cluster, &workload, now) {
                let detail = format!(": {workload}: {}", describe(run, due));
                warnings.push(Warning::new(Alarm::JobStuck, &workload, detail).in_project(&project.name));
            }
        }
    }
    warnings
}

pub(crate) fn reasons(cluster: &Cluster, workload: &Workload, now: Timestamp) -> Option<Reason> {
    let (run, due) = stuck_run(cluster, workload, now)?;
    let id = &run.id;
    Some(Reason {
        since: Some(run.placed_at),
        alloc: Some(id.clone()),
        hint: Some(format!("`mill logs {id}` shows what it does, and `mill kill {id}` ends it")),
        ..reason(describe(run, due))
    })
}

/// Returns such a run, with the first scheduled time that it has held up.
fn stuck_run<'a>(
    cluster: &'a Cluster,
    workload: &'a Workload,
    now: Timestamp,
) -> Option<(&'a Alloc, Timestamp)> {
    let spec = &cluster.projects.get(&workload.project)?.tasks.get(&workload.name)?.spec;
    let schedule = spec.schedule.as_ref().filter(|_| spec.overlap != Overlap::Allow)?;
    let run = cluster.allocs_of(workload).filter(|run| run.is_live()).min_by_key(|run| run.placed_at)?;
    let due = next_time(schedule, spec.time_zone.as_deref(), run.placed_at)?;
    (due <= now && run.placed_at.after(STUCK_AFTER) <= now).then_some((run, due))
}

fn describe(run: &Alloc, due: Timestamp) -> String {
    format!("{} is still running, so no run has started at {due} or later", run.id)
}
