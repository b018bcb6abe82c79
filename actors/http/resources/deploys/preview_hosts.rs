//! Keeps previews from taking the hosts of other projects, with any token.
//!
//! # Why
//! Mill doesn't know which hosts a project serves behind a wildcard, `route "*"` or its own proxy on ports 80 and 443. There a
//! preview gets only hosts that have its own name, or that its token's grant names.

use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_model::compose::ProjectOrigin;
use mill_model::route::{ANY_HOST, wildcard_above};
use mill_model::{ProjectName, ProjectSpec, Role, ServiceSpec};

use crate::caller::Caller;

pub(super) fn check(
    cluster: &Cluster,
    caller: &Caller,
    target: &ProjectSpec,
    origin: Option<&ProjectOrigin>,
) -> Result<(), ApiError> {
    let Some(origin) = origin.or(cluster.origins.get(&target.name)).filter(|origin| origin.preview.is_some())
    else {
        return Ok(());
    };
    let (own, mut others): (Vec<_>, Vec<_>) =
        cluster.claimed_services().partition(|(service, _)| service.project == target.name);
    others.retain(|(service, _)| !cluster.is_preview(&service.project));
    let names = own_names(cluster, &caller.role, &target.name, origin);

    for route in target.services.iter().flat_map(|service| &service.routes) {
        if own
            .iter()
            .flat_map(|(_, spec)| &spec.routes)
            .any(|known| known.host == route.host && known.path == route.path)
        {
            continue;
        }
        let host = &route.host;
        let mut origins = cluster.origins.values().filter(|other| other.preview.is_none()).chain([origin]);
        let is_reserved = origins.any(|other| {
            other.reserved_hosts.contains(host)
                || other.preview.is_none() && other.domains.iter().any(|it| it.host == *host)
        });
        // A branch may be called `api`, like a host of production.
        let is_distinct =
            |name: &str| name.contains(|c: char| !c.is_ascii_alphabetic()) || is_below_staging(cluster, host);
        let is_own = caller.grant.names_host(host)
            || names.iter().any(|name| has_name(host, name) && is_distinct(name));

        let reason = if host == ANY_HOST || others.iter().any(|(_, spec)| has_route(spec, host)) {
            "it belongs to projects that aren't previews"
        } else if is_reserved {
            "it is the domain of an environment"
        } else if !is_own && others.iter().any(|(_, spec)| catches(spec, host)) {
            "another project gets its requests, through a wildcard or its own proxy"
        } else {
            continue;
        };
        return Err(ApiError::new(Code::Conflict, format!("a preview can't have the host `{host}`"))
            .because(reason)
            .hint("use a host with the preview's name, such as `pr-42.staging.example.com`, or one that the token's `--host` covers"));
    }
    Ok(())
}

/// Returns `pr-42` for `notes-pr-42`. A scoped token can't choose the application, or it would call `notes-pr-www` just `www`.
fn own_names<'a>(
    cluster: &Cluster,
    role: &Role,
    project: &'a ProjectName,
    origin: &ProjectOrigin,
) -> Vec<&'a str> {
    let splits = project
        .as_str()
        .match_indices('-')
        .map(|(at, _)| at)
        .filter_map(|at| project.as_str().get(..at).zip(project.as_str().get(at + 1..)));
    let patterns = role.wildcards();
    let is_application = |name: &str| {
        let trusted = cluster
            .origins
            .iter()
            .filter(|(other, _)| !patterns.iter().any(|pattern| pattern.matches(other)));
        let mut known = trusted.map(|(other, origin)| origin.application.as_ref().unwrap_or(other));
        known.any(|application| application.as_str() == name)
            || patterns.is_empty()
                && origin.application.as_ref().is_some_and(|application| application.as_str() == name)
    };
    // The longest name is always the preview's own.
    splits
        .enumerate()
        .filter(|(number, (application, _))| *number == 0 || is_application(application))
        .map(|(_, (_, name))| name)
        .collect()
}

/// Looks for whole words in front of the registered domain.
fn has_name(host: &str, name: &str) -> bool {
    host.rsplit('.').skip(2).any(|label| format!("-{label}-").contains(&format!("-{name}-")))
}

fn is_below_staging(cluster: &Cluster, host: &str) -> bool {
    let environments =
        cluster.origins.values().filter(|origin| origin.application.is_some() && origin.preview.is_none());
    environments
        .flat_map(|origin| &origin.domains)
        .any(|domain| host.split_once('.').is_some_and(|(_, parent)| parent == domain.host))
}

fn has_route(service: &ServiceSpec, host: &str) -> bool {
    service.routes.iter().any(|route| route.host == host)
}

fn catches(service: &ServiceSpec, host: &str) -> bool {
    service.takes_other_hosts() || wildcard_above(host).is_some_and(|wildcard| has_route(service, &wildcard))
}
