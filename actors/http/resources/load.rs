//! Adds up the resource use and the requests that all nodes have recorded.

use std::collections::BTreeSet;

use mill_actors::monitor::sum_load;
use mill_api::load::{self, Load, LoadPoint, LoadQuery};
use mill_api::{ApiError, Code};
use mill_model::traffic::DURATIONS_MS;
use mill_model::{ProjectName, Workload, WorkloadName};

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(load::GET, get);
}

async fn get(Call { server, caller, cluster, .. }: Call, query: LoadQuery) -> Answer<Load> {
    let scope = cluster.projects_in_scope(&caller.role);
    // A token's patterns may match no project yet.
    let is_empty = query.of.is_none() && scope.as_ref().is_some_and(BTreeSet::is_empty);
    let projects = scope
        .filter(|_| !is_empty)
        .map(|scope| Vec::from_iter(scope.iter().map(ProjectName::as_str)).join(","));
    let query = LoadQuery { of: query.of.or(projects) };
    let names: Option<Vec<_>> =
        query.of.as_deref().map(|of| of.split(',').map(parse).collect()).transpose()?;
    // Other nodes answer this one, and don't know the caller.
    if let Some((project, _)) = names.iter().flatten().find(|(project, _)| !caller.role.sees(project)) {
        return Err(ApiError::new(Code::NotFound, format!("there is no project `{project}`"))
            .hint("`mill services` lists them"));
    }
    let is_named = |workload: &Workload| {
        let is_it = |(project, name): &(ProjectName, Option<WorkloadName>)| {
            *project == workload.project && name.as_ref().is_none_or(|name| *name == workload.name)
        };
        names.as_ref().is_none_or(|names| names.iter().any(is_it))
    };
    let others = server.ask_others(&cluster, &caller, |api, _| {
        let query = query.clone();
        async move { api.call(load::GET, &(), &query).await }
    });
    let points = if is_empty { vec![] } else { sum_load(&server, others.await, is_named) };
    // Not all nodes have measured the newest step yet.
    let is_complete = |point: &LoadPoint| {
        caller.is_passed_on || point.at.after(server.timings.remote_query_timeout) <= server.now()
    };
    Ok(Load {
        step_ms: u64::try_from(server.timings.load_step.as_millis()).unwrap_or(u64::MAX),
        classes_ms: DURATIONS_MS.to_vec(),
        points: points.into_iter().filter(is_complete).collect(),
    })
}

fn parse(text: &str) -> Answer<(ProjectName, Option<WorkloadName>)> {
    let (project, name) = text.split_once('/').map_or((text, None), |(project, name)| (project, Some(name)));
    let read = || Ok((project.parse()?, name.map(str::parse).transpose()?));
    read().map_err(|error: mill_model::names::NameError| {
        ApiError::new(Code::BadRequest, "invalid name in the query").because(error.to_string())
    })
}
