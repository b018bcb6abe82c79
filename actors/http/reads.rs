//! Answers read requests from this node's own state.

use axum::Json;
use axum::extract::{Extension, State};
use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::deploys::Deploy;
use mill_api::names::closest;
use mill_api::nodes::Node;
use mill_api::projects::{HistoryEntry, Project};
use mill_api::services::Service;
use mill_api::status::Status;
use mill_api::why::Why;
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_model::{DeployId, Incarnation, ProjectName, Workload, WorkloadName};

use super::auth::{Caller, VisibleCluster};
use super::backend::Backend;
use super::body::{PathParams, QueryParams};
use super::refusal::{ErrorResponse, no_such_deploy};
use super::server::Server;
use super::streams::logs::tail;
use super::views::{self, View};
use super::{refused_calls, top, volumes};

/// An answer, or why there is none.
pub(super) type JsonResult<T> = Result<Json<T>, ErrorResponse>;

pub(super) async fn openapi() -> Json<serde_json::Value> {
    Json(mill_api::openapi::document())
}

pub(super) async fn status<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    VisibleCluster(cluster): VisibleCluster,
) -> Json<Status> {
    let cluster = server.with_losses(cluster);
    let (view, volumes, disks) = tokio::join!(
        server.whole_view(&cluster, &caller),
        volumes::warnings(&server, &cluster, &caller),
        top::disk_warnings(&server, &cluster, &caller)
    );
    let mut status = views::status::status(&view, server.node_name(), &server.about.version, server.now());
    status.warnings.extend(disks.into_iter().chain(volumes));
    Json(status)
}

pub(super) async fn nodes<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    VisibleCluster(cluster): VisibleCluster,
) -> Json<Vec<Node>> {
    let view = server.whole_view(&cluster, &caller).await;
    Json(views::nodes::nodes(&view))
}

pub(super) async fn services<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    VisibleCluster(cluster): VisibleCluster,
) -> Json<Vec<Service>> {
    let cluster = server.with_losses(cluster);
    let view = server.whole_view(&cluster, &caller).await;
    Json(views::services::services(&view))
}

pub(super) async fn allocs<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    VisibleCluster(cluster): VisibleCluster,
    QueryParams(query): QueryParams<AllocQuery>,
) -> Json<Vec<Alloc>> {
    let cluster = server.with_losses(cluster);
    let view = server.whole_view(&cluster, &caller).await;
    Json(views::allocs::allocs(&view, &query))
}

pub(super) async fn projects(VisibleCluster(cluster): VisibleCluster) -> Json<Vec<Project>> {
    Json(views::projects::projects(&cluster))
}

pub(super) async fn history(
    VisibleCluster(cluster): VisibleCluster,
    PathParams(name): PathParams<ProjectName>,
) -> JsonResult<Vec<HistoryEntry>> {
    let project = project(&cluster, &name)?;
    Ok(Json(views::projects::history(&cluster, project)))
}

pub(super) async fn deploy(
    VisibleCluster(cluster): VisibleCluster,
    PathParams(id): PathParams<DeployId>,
) -> JsonResult<Deploy> {
    let deploy = cluster.deploys.get(&id).ok_or_else(|| no_such_deploy(id))?;
    Ok(Json(views::deploys::deploy(&cluster, deploy)))
}

pub(super) async fn why<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    VisibleCluster(cluster): VisibleCluster,
    PathParams((project, service)): PathParams<(ProjectName, WorkloadName)>,
) -> JsonResult<Why> {
    let cluster = server.with_losses(cluster);
    let workload = Workload { project, name: service };
    let why = views::why::why(&server.view(&cluster), &workload);
    let mut why = why.ok_or_else(|| no_such_workload(&server.view(&cluster), &workload))?;
    why.refused = refused_calls::of(&server, &caller, &workload).await;
    // Another node asks for the refused calls alone.
    for reason in why.reasons.iter_mut().filter(|_| !caller.is_passed_on) {
        let Some(alloc) = &reason.alloc else { continue };
        let ended = cluster.allocs.get(alloc).and_then(|alloc| alloc.status.last_end.clone());
        reason.log_tail = tail(&server, alloc, ended.map(|end| end.incarnation)).await;
    }
    Ok(Json(why))
}

/// Adds the last log lines to news of a failure.
pub(super) async fn add_tail<B: Backend>(server: &Server<B>, progress: &mut mill_api::Progress) {
    use mill_api::Step::{Failed, NotYetHealthy};
    if let (Some(alloc), Failed { attempt, log_tail, .. } | NotYetHealthy { attempt, log_tail, .. }) =
        (&progress.alloc, &mut progress.step)
    {
        *log_tail = tail(server, alloc, Some(Incarnation(*attempt))).await;
    }
}

/// A project of the state.
pub(super) fn project<'a>(
    cluster: &'a Cluster,
    name: &ProjectName,
) -> Result<&'a mill_fsm::Project, ApiError> {
    cluster.projects.get(name).ok_or_else(|| {
        let similar = closest(name.as_str(), cluster.projects.keys().map(ToString::to_string));
        let hint = match similar.as_slice() {
            [] => "`mill services` lists what there is".to_owned(),
            similar => format!("did you mean `{}`?", similar.join("` or `")),
        };
        ApiError::new(Code::NotFound, format!("there is no project `{name}`")).hint(hint)
    })
}

/// Returns the error for an unknown service or task, with a similar name that may have been meant.
pub(super) fn no_such_workload(view: &View<'_>, workload: &Workload) -> ApiError {
    let hint = match view.known().workload(&workload.to_string()) {
        Err(error) => error.hint(),
        Ok(_) => "`mill services` lists what there is".to_owned(),
    };
    ApiError::new(Code::NotFound, format!("there is no service or task `{workload}`")).hint(hint)
}
