//! Checks a query for logs: finds the source that it names, and compiles its pattern.

use std::sync::Arc;

use mill_actors::raft::ProposeError;
use mill_api::logs::{LogQuery, RetainedQuery};
use mill_api::names::{NameError, NameIndex, Target};
use mill_api::{ApiError, Code};
use mill_drivers_system::files::off_thread;
use mill_drivers_telemetry::logs::Pattern;
use mill_fsm::Cluster;
use mill_fsm::level::LOG_RETENTION;
use mill_model::limits::LOG_PATTERN_BYTES_MAX;
use mill_model::{AllocId, ProjectName, RetainedLog, Workload};

use super::retained_logs::{self, LogOnNode};
use crate::caches::Caches;
use crate::caller::Caller;
use crate::refusal::not_proposed;
use crate::server::Server;

/// Source of the requested lines.
pub(super) enum Whose {
    Workload(Workload),
    Alloc(AllocId),
    Project(ProjectName),
    /// An alloc that the cluster no longer lists.
    Retained(LogOnNode),
}

/// Finds the source that a query names. A service that only has retained logs makes it a query for the history.
pub(super) async fn resolve(
    server: &Server,
    caller: &Caller,
    cluster: &Cluster,
    query: &mut LogQuery,
) -> Result<Whose, ApiError> {
    if let Some(log) =
        RetainedLog::from_name(&query.name).filter(|log| retained_logs::is_visible(server, caller, log))
    {
        return Ok(Whose::Retained(LogOnNode { log, node: None }));
    }
    let all = server.view(cluster).known();
    // What has no log isn't meant, unless nothing else has the name.
    let known = NameIndex { nodes: vec![], deploys: vec![], ..all.clone() };
    match known.resolve(&query.name).or_else(|_| all.resolve(&query.name)) {
        Ok(Target::Workload(workload)) => Ok(Whose::Workload(workload)),
        Ok(Target::Alloc(alloc)) => Ok(Whose::Alloc(alloc)),
        Ok(Target::Project(project)) => Ok(Whose::Project(project)),
        Ok(target @ (Target::Node(_) | Target::Deploy(_))) => {
            Err(ApiError::new(Code::BadRequest, format!("{target} has no log"))
                .because("services, tasks, allocs and projects have one")
                .hint("`mill services` lists them; `mill inspect` shows what is known of a node or deploy"))
        }
        Err(unknown @ NameError::Unknown { .. }) if !caller.is_passed_on => {
            let listing = retained_logs::of_cluster(server, caller, &RetainedQuery::default()).await?;
            let whose = find_retained(listing.logs, &query.name).ok_or(unknown)?;
            query.history = true;
            Ok(whose)
        }
        Err(error) => Err(error.into()),
    }
}

/// Finds an alloc by its ID, or a service by its name. Both may follow `PROJECT/`.
fn find_retained(mut logs: Vec<LogOnNode>, name: &str) -> Option<Whose> {
    let (project, name) = name.split_once('/').map_or((None, name), |(project, name)| (Some(project), name));
    logs.retain(|it| project.is_none_or(|project| it.log.workload.project.as_str() == project));
    if let Some(newest) =
        logs.iter().filter(|it| it.log.alloc.as_str() == name).max_by_key(|it| it.log.last_at)
    {
        return Some(Whose::Retained(newest.clone()));
    }
    let mut services =
        logs.into_iter().map(|it| it.log.workload).filter(|workload| workload.name.as_str() == name);
    let first = services.next()?;
    services.all(|other| other == first).then_some(Whose::Workload(first))
}

/// Compiles the pattern of a query, and refuses filters that some nodes would ignore.
pub(super) async fn check_filters(
    caches: &Caches,
    query: &LogQuery,
    cluster: &Cluster,
) -> Result<Option<Pattern>, ApiError> {
    if (query.grep.is_some() || query.until.is_some()) && cluster.level < LOG_RETENTION {
        return Err(not_proposed(ProposeError::Level { needs: LOG_RETENTION, level: cluster.level }));
    }
    if query.start.zip(query.until).is_some_and(|(start, until)| until < start) {
        return Err(ApiError::new(Code::BadRequest, "the time span ends before it begins")
            .hint("`--since` takes the earlier time: `--since 2h --until 1h`"));
    }
    let Some(text) = &query.grep else { return Ok(None) };
    let invalid = ApiError::new(Code::BadRequest, "the pattern can't be used");
    if text.len() > LOG_PATTERN_BYTES_MAX {
        return Err(invalid
            .because(format!("it has more than {LOG_PATTERN_BYTES_MAX} bytes"))
            .hint("search for a part of it"));
    }

    let turn = Arc::clone(&caches.pattern_turn).lock_owned().await;
    let text = text.clone();
    let compile = move || {
        let _turn = turn;
        Pattern::new(&text)
    };
    let compiled = off_thread(compile).await.map_err(|error| invalid.clone().because(error.to_string()))?;
    compiled.map(Some).map_err(|error| {
        // The lines before the last one draw the place of the error.
        let explanation = error.to_string();
        let cause = explanation.lines().last().unwrap_or_default().trim_start_matches("error: ");
        invalid.because(cause).hint(
            r"it is a regular expression, as for `grep -E`; write `\(` or `\[` to find such a character",
        )
    })
}

/// Checks that a reader may make a program wait. A service must never wait for one.
pub(super) fn may_hold_up(cluster: &Cluster, whose: &Whose, caller: &Caller) -> Result<(), ApiError> {
    let task = match whose {
        Whose::Alloc(id) => cluster.allocs.get(id).filter(|alloc| alloc.is_task),
        _ => None,
    };
    let task = task.ok_or_else(|| {
        ApiError::new(Code::BadRequest, "only a task can wait for the reader of its output")
            .because("`lossless` blocks the program, so a service would stop responding")
            .hint("give the whole id of a task, or leave `lossless` out")
    })?;
    caller.may_deploy(&task.workload.project)
}
