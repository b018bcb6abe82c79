//! Records the Compose project that a deploy comes from.

use mill_api::deploys::DeployRequest;
use mill_api::{ApiError, Code};
use mill_fsm::Command;
use mill_fsm::level::ORIGINS;
use mill_model::ProjectSpec;

use crate::backend::Backend;
use crate::http::caller::Caller;
use crate::http::server::Server;

/// Largest origin, as JSON. It is kept in every node's memory; a project with 100 services and 100 volumes needs 10 KiB.
const ORIGIN_BYTES_MAX: usize = 64 << 10;

pub(super) fn check(request: &DeployRequest) -> Result<(), ApiError> {
    if serde_json::to_vec(&request.origin).is_ok_and(|json| json.len() <= ORIGIN_BYTES_MAX) {
        return Ok(());
    }
    Err(ApiError::new(Code::TooLarge, "the names of the Compose project are too long")
        .because(format!(
            "its name, directory, services and volumes have at most {} KiB",
            ORIGIN_BYTES_MAX >> 10
        ))
        .hint("shorten them, or split the project"))
}

/// Records the origin of a deploy that has begun. The deploy goes on if that fails, and the next one records it.
pub(super) async fn record<B: Backend>(
    server: &Server<B>,
    caller: &Caller,
    target: &ProjectSpec,
    request: DeployRequest,
) {
    let (cluster, project) = (server.cluster(), &target.name);
    let Some(mut origin) = request.origin else { return };
    let pulled =
        |name| cluster.origins.get(project)?.images.get(name).filter(|_| request.keep.contains(name));
    let images =
        target.workloads().map(|(name, container, _)| (name, pulled(name).unwrap_or(&container.image)));
    origin.images = images.map(|(name, image)| (name.clone(), image.clone())).collect();
    if cluster.level < ORIGINS || cluster.origins.get(project) == Some(&origin) {
        return;
    }
    let caller = caller.for_part("/origin").doing("origin");
    if let Err(error) = server.propose(&caller, Command::SetOrigin(project.clone(), origin)).await {
        tracing::warn!(%project, %error, "failed to record the project's origin");
    }
}
