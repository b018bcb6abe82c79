//! Finds the services whose replicas keep failing, and look healthy in between.

use mill_api::status::Alarm;
use mill_fsm::{Alloc, Cluster};
use mill_model::Phase;
use mill_model::limits::FAILURES_BEFORE_GIVEN_BACK;

use crate::failures::is_for_memory;
use crate::warnings::Warning;

/// A program that is killed for memory twice will be again. Other failures may be a start before its database.
const MEMORY_KILLS_REPORTED: u32 = 2;

pub(crate) fn warnings(cluster: &Cluster) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = vec![];
    // A replica that waits for its restart makes its service degraded, which is another problem.
    let is_up = |alloc: &&Alloc| matches!(alloc.status.phase, Phase::Running | Phase::Healthy);
    for alloc in
        cluster.allocs.values().map(AsRef::as_ref).filter(is_up).filter(|it| it.is_wanted() && !it.is_task)
    {
        let Some(cause) = cause(alloc) else { continue };
        let warning = Warning::new(Alarm::Crashes, &alloc.workload, format!(": {}: {cause}", alloc.workload));
        if warnings.iter().all(|known| known.subject != warning.subject) {
            warnings.push(warning.in_project(&alloc.workload.project));
        }
    }
    warnings
}

fn cause(alloc: &Alloc) -> Option<String> {
    let status = &alloc.status;
    let last = status.last_failure();
    let enough =
        if last.is_some_and(is_for_memory) { MEMORY_KILLS_REPORTED } else { FAILURES_BEFORE_GIVEN_BACK };
    if status.failures >= enough {
        let last = last.map(|failure| format!("; the last time: {failure}")).unwrap_or_default();
        return Some(format!("it has failed {} times in a row{last}", status.failures));
    }
    let kill = status.ailment.as_ref().filter(|failure| is_for_memory(failure))?;
    Some(format!("a process of {} was killed; {kill}", alloc.id))
}
