//! Records the Compose project that a deploy comes from.

use mill_actors::raft::ProposeError;
use mill_api::deploys::DeployRequest;
use mill_api::{ApiError, Code};
use mill_fsm::level::{
    CHOICES, DATA_ORIGINS, GRANTS, LINK_TARGETS, ORIGINS, OWNERSHIP, PREVIEWS, RUN_ACTIONS,
};
use mill_fsm::{Cluster, Command};
use mill_model::choices::DeployChoices;
use mill_model::compose::{Preview, ProjectOrigin};
use mill_model::grant::Grant;
use mill_model::limits::DURATION_MAX;
use mill_model::route::Route;
use mill_model::{ProjectName, ProjectSpec, Timestamp};
use mill_views::exposure::opened_routes;

use crate::caller::Caller;
use crate::refusal::not_proposed;
use crate::server::Server;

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

/// Refuses a preview that couldn't expire, or whose expiry would delete the data of an ordinary project.
pub(super) fn check_preview(
    request: &DeployRequest,
    cluster: &Cluster,
    project: &ProjectName,
) -> Result<(), ApiError> {
    let Some(preview) = request.origin.as_ref().and_then(|origin| origin.preview.as_ref()) else {
        return Ok(());
    };
    if cluster.level < PREVIEWS {
        return Err(not_proposed(ProposeError::Level { needs: PREVIEWS, level: cluster.level }));
    }
    if preview.lifetime.is_some_and(|time| time.is_zero() || time > DURATION_MAX) {
        let days = DURATION_MAX.as_secs() / 86_400;
        return Err(ApiError::new(Code::BadRequest, "the preview can't have this lifetime")
            .because(format!("it must be above zero, and at most {days} days"))
            .hint("write a time such as `7d`"));
    }
    let is_ordinary = match cluster.origins.get(project) {
        Some(origin) => origin.preview.is_none(),
        None => cluster.projects.get(project).is_some_and(|known| !known.history.is_empty()),
    };
    if is_ordinary {
        return Err(ApiError::new(Code::Conflict, format!("`{project}` exists, and isn't a preview"))
            .because("the expiry of a preview deletes its data")
            .hint(format!("choose another name, or delete it first with `mill down -p {project} --purge`")));
    }
    Ok(())
}

/// Refuses a client before Mill 0.3, which sends no choices, if it would undo what a later one has set up.
pub(super) fn check_client(
    cluster: &Cluster,
    target: &ProjectSpec,
    request: &DeployRequest,
) -> Result<(), ApiError> {
    let Some(origin) =
        request.origin.as_ref().filter(|origin| cluster.level >= CHOICES && origin.choices.is_none())
    else {
        return Ok(());
    };
    let choices = cluster.choices(&target.name);
    let is_inherited = |opened: &&Route| {
        let mut routes = target.services.iter().flat_map(|service| &service.routes);
        origin.domains.iter().any(|domain| domain.host == opened.host)
            && routes.any(|route| route.path == opened.path && route.rules.is_private())
    };
    let reason = if choices.skips_override || choices.skips_env_file {
        "it would read compose.override.yaml and .env, which the first deploy has left out"
    } else if opened_routes(cluster, target).iter().any(is_inherited) {
        "it would remove the protection that a domain has from the service's routes"
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::Conflict, format!("this client is too old to deploy `{}`", target.name))
        .because(reason)
        .hint("install Mill 0.3 or later on this machine"))
}

/// Returns the choices of a request, or else the recorded ones. `None` for a config file, which is deployed as it is.
pub(super) fn choices(
    cluster: &Cluster,
    project: &ProjectName,
    request: &DeployRequest,
) -> Option<DeployChoices> {
    Some(request.origin.as_ref()?.choices.clone().unwrap_or_else(|| cluster.choices(project)))
}

/// Starts a preview's lifetime again.
fn renew(preview: &mut Preview, before: Option<&Preview>, grant: &Grant, now: Timestamp) {
    let asked = preview.lifetime.or(before.and_then(|before| before.lifetime));
    preview.lifetime = asked.into_iter().chain(grant.max_lifetime).min();
    preview.expires_at = preview.lifetime.map(|lifetime| now.after(lifetime));
    if let Some(before) = before {
        preview.kept_volumes.clone_from(&before.kept_volumes);
    }
}

/// Returns the origin of a request, with the fields that the cluster sets.
pub(super) fn of(
    server: &Server,
    grant: &Grant,
    target: &ProjectSpec,
    request: &DeployRequest,
) -> Option<ProjectOrigin> {
    let (cluster, project) = (server.cluster(), &target.name);
    let mut origin = request.origin.clone()?;
    let pulled =
        |name| cluster.origins.get(project)?.images.get(name).filter(|_| request.keep.contains(name));
    let images =
        target.workloads().map(|(name, container, _)| (name, pulled(name).unwrap_or(&container.image)));
    origin.images = images.map(|(name, image)| (name.clone(), image.clone())).collect();
    if let Some(preview) = &mut origin.preview {
        renew(
            preview,
            cluster.origins.get(project).and_then(|old| old.preview.as_ref()),
            grant,
            server.now(),
        );
    }
    if cluster.level < OWNERSHIP {
        origin.own_volumes = None;
        origin.application = None;
    }
    origin.choices =
        choices(&cluster, project, request).filter(|choices| cluster.level >= CHOICES && !choices.is_empty());
    if cluster.level < GRANTS {
        origin.reserved_hosts.clear();
    }
    if cluster.level < RUN_ACTIONS {
        origin.env_file = None;
    }
    if cluster.level < DATA_ORIGINS {
        origin.clean_task = None;
    }
    if cluster.level < LINK_TARGETS {
        origin.link_targets = None;
    }
    Some(origin)
}

/// Records an origin in an entry of its own. If that fails, the next deploy records it.
pub(super) async fn record(
    server: &Server,
    caller: &Caller,
    project: &ProjectName,
    origin: Option<ProjectOrigin>,
) {
    let Some(origin) = origin else { return };
    let cluster = server.cluster();
    if cluster.level < ORIGINS || cluster.origins.get(project) == Some(&origin) {
        return;
    }
    let caller = caller.for_part("/origin").doing("origin");
    if let Err(error) = server.propose(&caller, Command::SetOrigin(project.clone(), origin)).await {
        tracing::warn!(%project, %error, "failed to record the project's origin");
    }
}
