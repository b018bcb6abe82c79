//! Asks a registry whether it has an image that a client has found in its own store.

use mill_api::images::{self, Lookup, LookupQuery, Presence};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::images::PullError;
use mill_drivers_system::error_chain;
use mill_model::{ProjectName, ProjectSpec, ServiceSpec};
use tokio::time::timeout;

use super::deploys::images::check_registries;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(images::LOOK_UP, look_up);
}

async fn look_up(
    Call { server, caller, cluster, .. }: Call,
    project: ProjectName,
    LookupQuery { image }: LookupQuery,
) -> Answer<Lookup> {
    let invalid = || {
        ApiError::new(Code::BadRequest, "the image needs a registry and a digest").hint("write NAME@sha256:…")
    };
    if image.digest.is_none() || image.pushed_repository().is_some() {
        return Err(invalid());
    }
    let service = ServiceSpec::new("image".parse().map_err(|_| invalid())?, image.clone());
    check_registries(
        &cluster,
        &caller,
        &ProjectSpec { name: project, services: vec![service], tasks: vec![] },
    )?;

    let unknown = |reason: String| {
        ApiError::new(Code::NoImage, format!("{} gave no answer about the image", image.registry))
            .because(reason)
            .hint("try again when the registry answers")
    };
    let answer =
        timeout(server.timings.resolve_deadline, server.backend.drivers().images.config(&image)).await;
    let presence = match answer.map_err(|late| unknown(late.to_string()))? {
        Ok(_) => Presence::Present,
        Err(PullError::NoSuchPlatform { .. }) => Presence::OtherPlatform,
        // Docker Hub answers a request for a repository that doesn't exist with 401.
        Err(PullError::NoSuchImage { .. } | PullError::Unauthorized { .. }) => Presence::Absent,
        Err(error) => return Err(unknown(error_chain(&error))),
    };
    Ok(Lookup { presence })
}
