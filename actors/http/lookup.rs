//! Finds what a request names, or says what may have been meant.

use std::sync::Arc;

use mill_api::names::closest;
use mill_api::tasks::Task;
use mill_api::{ApiError, Code};
use mill_fsm::{Cluster, Deploy};
use mill_model::{AllocId, DeployId, NodeName, ProjectName, Workload};
use mill_views::View;

use super::refusal::no_such_deploy;

pub(super) fn node<'a>(cluster: &'a Cluster, name: &NodeName) -> Result<&'a mill_fsm::Node, ApiError> {
    cluster.node_named(name).ok_or_else(|| {
        let similar = closest(name.as_str(), cluster.nodes.values().map(|node| node.facts.name.to_string()));
        ApiError::new(Code::NotFound, format!("there is no node `{name}`")).hint(match similar.as_slice() {
            [] => "`mill nodes` lists the nodes".to_owned(),
            similar => format!("did you mean `{}`?", similar.join("` or `")),
        })
    })
}

pub(super) fn project<'a>(
    cluster: &'a Cluster,
    name: &ProjectName,
) -> Result<&'a mill_fsm::Project, ApiError> {
    cluster.projects.get(name).ok_or_else(|| {
        let similar = closest(name.as_str(), cluster.projects.keys().map(ToString::to_string));
        let hint = match similar.as_slice() {
            [] => "`mill services` lists the services".to_owned(),
            similar => format!("did you mean `{}`?", similar.join("` or `")),
        };
        ApiError::new(Code::NotFound, format!("there is no project `{name}`")).hint(hint)
    })
}

pub(super) fn deploy(cluster: &Cluster, id: DeployId) -> Result<&Arc<Deploy>, ApiError> {
    cluster.deploys.get(&id).ok_or_else(|| no_such_deploy(id))
}

pub(super) fn task(view: &View<'_>, id: &AllocId) -> Result<Task, ApiError> {
    mill_views::tasks::task(view, id).ok_or_else(|| no_such_task(id.as_str()))
}

pub(super) fn no_such_task(name: &str) -> ApiError {
    ApiError::new(Code::NotFound, format!("there is no task `{name}`"))
        .because("it never existed, or its record has expired")
        .hint("`mill ps --all` lists the tasks")
}

/// Returns the error for an unknown service or task, with a similar name that may have been meant.
pub(super) fn no_such_workload(view: &View<'_>, workload: &Workload) -> ApiError {
    let hint = match view.known().workload(&workload.to_string()) {
        Err(error) => error.hint(),
        Ok(_) => "`mill services` lists the services".to_owned(),
    };
    ApiError::new(Code::NotFound, format!("there is no service or task `{workload}`")).hint(hint)
}
