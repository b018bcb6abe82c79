//! Authenticates callers and checks their permissions. The only rule is the table [`mill_api::table`]. No
//! caller may use a route that isn't in it.

use std::hint::black_box;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use http::header::AUTHORIZATION;
use http::request::Parts;
use mill_actors::monitor::CALLER;
use mill_api::access::Access;
use mill_api::endpoint::Route;
use mill_api::names::closest;
use mill_api::token::TokenKind;
use mill_api::{ApiError, Code, Token, table};
use mill_fsm::Cluster;
use mill_model::{ProjectName, Role, Timestamp, TokenId};
use mill_rpc::v1::introspect_server;
use tokio::time::Instant;

use crate::caller::{Caller, Origin, cut, forbidden};
use crate::rate_limit::Source;
use crate::server::Inner;

/// Lets a request in, or says why not. One that `is_consistent` needs a token on every route: the leader works for it.
pub(super) fn authorize(
    server: &Inner,
    origin: Origin,
    route: Option<&Route>,
    request: &Parts,
    is_consistent: bool,
) -> Result<Caller, ApiError> {
    let (method, path) = (request.method.as_str(), request.uri.path());
    let cluster = server.cluster();
    let needs_no_cluster = origin == Origin::Local && route.is_some_and(|route| !route.needs_cluster);
    if !needs_no_cluster && !cluster.is_bootstrapped() {
        return Err(no_cluster(server.member.borrow().is_some(), server.about.was.as_deref()));
    }
    let is_open = route.is_some_and(|route| route.access == Access::Public);
    let caller = match origin {
        Origin::Local => root(what(method, path)),
        Origin::Node => {
            let caller = passed_on(&cluster, request, server.now())?;
            judge(server, &caller, route, request)?;
            caller
        }
        Origin::Remote(_) if is_open && !is_consistent => {
            Caller { name: "anybody".to_owned(), role: Role::Join, origin, ..root(what(method, path)) }
        }
        Origin::Remote(address) => {
            let caller =
                identify(server, &cluster, address, request).map_err(|refused| match refused.code {
                    Code::Unauthorized if is_open => refused.hint(
                        "only `consistent=true` needs a token here: ask again without it, or with a token",
                    ),
                    _ => refused,
                })?;
            judge(server, &caller, route, request)?;
            caller
        }
    };
    Ok(caller)
}

/// Returns the caller for root on a node.
pub(crate) fn root(what: String) -> Caller {
    Caller {
        name: "local".to_owned(),
        role: Role::Admin,
        grant: Arc::default(),
        token: None,
        expires_at: None,
        origin: Origin::Local,
        is_passed_on: false,
        once: None,
        what,
    }
}

/// Returns the original caller of a request that another node passed on, as this node's state knows it.
fn passed_on(cluster: &Cluster, request: &Parts, now: Timestamp) -> Result<Caller, ApiError> {
    let what = what(request.method.as_str(), request.uri.path());
    let told = request.headers.get(CALLER).and_then(|told| told.to_str().ok()).unwrap_or_default();
    if told == "local" {
        return Ok(Caller { is_passed_on: true, ..root(what) });
    }
    let whose = told.split_once(' ').and_then(|(token, address)| {
        let (token, address) = (TokenId(token.parse().ok()?), address.parse().ok()?);
        let known = cluster.tokens.values().find(|known| known.id == token && !known.is_expired(now))?;
        Some((known, address))
    });
    let (token, address) = whose.ok_or_else(|| {
        ApiError::new(Code::Unauthorized, "the request isn't authorized any more")
            .because("the target node doesn't know this token")
            .hint("if the token was made a moment ago: try again")
    })?;
    Ok(Caller {
        name: token.name.to_string(),
        role: token.role.clone(),
        grant: Arc::clone(&token.grant),
        token: Some(token.id),
        expires_at: token.expires_at,
        origin: Origin::Remote(address),
        is_passed_on: true,
        once: None,
        what,
    })
}

fn what(method: &str, path: &str) -> String {
    cut(&format!("{method} {path}"))
}

/// Finds out who asks, unless they have asked too often.
fn identify(server: &Inner, cluster: &Cluster, address: IpAddr, request: &Parts) -> Result<Caller, ApiError> {
    let (source, now, wall) = (Source::from(address), Instant::now(), server.now());
    let locked = server.guard.locked(source, now);
    let known = |token: TokenId| server.guard.knows(source, token, now, &server.timings);
    let found = authenticate(cluster, request, wall);
    if let Some(wait) = locked
        && !found.as_ref().is_ok_and(|token| known(token.id))
    {
        return Err(locked_out(wait));
    }
    let token = match found {
        Ok(token) => token,
        Err(refused) => {
            let tried = request.headers.contains_key(AUTHORIZATION);
            let locked = tried.then(|| server.guard.failed(source, now, &server.timings)).flatten();
            if let Some(wait) = locked {
                tracing::warn!(%address, ?wait, "address locked out: too many failed authentications");
            }
            return Err(refused);
        }
    };
    server.guard.forget(|id| cluster.tokens.values().any(|token| token.id == id));
    server.guard.opened(address, token.id, now, wall).map_err(|wait| too_often(token.name.as_str(), wait))?;
    Ok(Caller {
        name: token.name.to_string(),
        role: token.role.clone(),
        grant: Arc::clone(&token.grant),
        token: Some(token.id),
        expires_at: token.expires_at,
        origin: Origin::Remote(address),
        is_passed_on: false,
        once: None,
        what: what(request.method.as_str(), request.uri.path()),
    })
}

/// Holds who asks against the table.
fn judge(server: &Inner, caller: &Caller, route: Option<&Route>, request: &Parts) -> Result<(), ApiError> {
    let path = request.uri.path();
    let Some(route) = route else {
        return match is_introspection(path) {
            // The tree of actors, for programs that speak gRPC: it can be looked at and restarted.
            true if Access::Admin.admits(&caller.role, None) => Ok(()),
            true => Err(forbidden(caller, Access::Admin, None)),
            false => Err(no_such(&request.method, path)),
        };
    };
    if route.access == Access::Local {
        return Err(ApiError::new(Code::Forbidden, format!("{path} is only available locally"))
            .because("it is answered over the node's local socket only")
            .hint("log in to the node, and send the request as root"));
    }
    let named = route.names_in(path).into_iter().flatten().find(|(name, _)| *name == "project");
    let project: Option<ProjectName> =
        named.map(|(_, text)| text.parse()).transpose().map_err(|error: mill_model::names::NameError| {
            ApiError::new(Code::BadRequest, "invalid name in the path").because(error.to_string())
        })?;
    if route.access.admits(&caller.role, project.as_ref()) {
        return Ok(());
    }
    let refused = forbidden(caller, route.access, project.as_ref());
    note_refused(server, caller, route, &refused.message);
    Err(refused)
}

/// Returns true for the paths of the gRPC service that shows the actors.
pub(super) fn is_introspection(path: &str) -> bool {
    path.split('/').nth(1) == Some(introspect_server::SERVICE_NAME)
}

/// Puts a refused write into the node's log, as long as it isn't full of them.
pub(super) fn note_refused(server: &Inner, caller: &Caller, route: &Route, why: &str) {
    if !route.is_write() {
        return;
    }
    let Some(unsaid) = server.guard.refused(Instant::now()) else { return };
    let (token, what) = (&caller.name, &caller.what);
    match caller.address() {
        None => tracing::info!(%token, %what, %why, unsaid, "write refused"),
        Some(from) => tracing::info!(%token, %from, %what, %why, unsaid, "write refused"),
    }
}

fn locked_out(wait: Duration) -> ApiError {
    ApiError::new(Code::Overloaded, "too many authentications from this address have failed")
        .because("requests from this address are temporarily rejected, even with a valid token")
        .hint(format!(
            "try again in {} s; over the node's local socket there is no such wait",
            wait.as_secs().saturating_add(1)
        ))
        .retry_after(wait)
}

fn too_often(token: &str, wait: Duration) -> ApiError {
    ApiError::new(Code::Overloaded, format!("token `{token}` exceeded its rate limit"))
        .because(format!(
            "the sustained limit is {} requests a second",
            mill_model::limits::TOKEN_REQUESTS_PER_SECOND
        ))
        .hint("wait a moment between requests, or follow a stream instead of polling")
        .retry_after(wait)
}

fn no_cluster(is_member: bool, was: Option<&str>) -> ApiError {
    if let Some(was) = was.filter(|_| !is_member) {
        return ApiError::new(Code::Unavailable, "this daemon belongs to no cluster any more")
            .because(was)
            .hint("`mill join` adds it to a cluster as a new node; `mill init` creates a new cluster");
    }
    match is_member {
        true => ApiError::new(Code::Unavailable, "the daemon is starting")
            .because("it is still replaying its Raft log")
            .hint("try again in a moment; if `mill init` was interrupted, run it again"),
        false => ApiError::new(Code::Unavailable, "this daemon belongs to no cluster yet")
            .hint("`mill init` creates a cluster on this node, `mill join` joins an existing one"),
    }
}

/// The token of a request, if it is one of the cluster's that isn't over.
fn authenticate<'a>(
    cluster: &'a Cluster,
    request: &Parts,
    now: Timestamp,
) -> Result<&'a mill_fsm::Token, ApiError> {
    let refused = |why: &str| {
        ApiError::new(Code::Unauthorized, "the request isn't authorized").because(why).hint(
            "the token comes from MILL_TOKEN, MILL_TOKEN_FILE or the context; `mill login` sets a new one",
        )
    };
    let header = request.headers.get(AUTHORIZATION).ok_or_else(|| refused("there is no token"))?;
    let text = header.to_str().map_err(|_| refused("the token is malformed"))?;
    let text = bearer(text).ok_or_else(|| refused("there is no bearer token"))?;
    // The text itself is never repeated: it may be almost a token.
    let token: Token = text.parse().map_err(|error| refused(&format!("{error}")))?;
    let hash = token.secret_hash();
    let mut found = None;
    // All of them are looked at, whether or not one fits: the time tells nothing about any.
    for (known, token) in &cluster.tokens {
        if same(known, &hash) {
            found = Some(token);
        }
    }
    // A token of the other kind with the same secret was never issued.
    let is_its_kind =
        |found: &&mill_fsm::Token| (token.kind == TokenKind::Join) == (found.role == Role::Join);
    let found = found
        .filter(is_its_kind)
        .ok_or_else(|| refused("the cluster knows no such token: it was revoked, or isn't this cluster's"))?;
    match found.expires_at.filter(|_| found.is_expired(now)) {
        None => Ok(found),
        Some(end) => Err(refused(&format!("token `{}` expired at {end}; it is {now} now", found.name)).hint(
            "ask an admin for another: `mill token create`; if that time is wrong, fix the node's clock",
        )),
    }
}

/// The token of an `Authorization` header. The name of the scheme has no case (RFC 9110 §11.1).
fn bearer(header: &str) -> Option<&str> {
    let (_, token) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    Some(token)
}

/// Compares in a time that doesn't depend on where they differ.
fn same(a: &[u8; 32], b: &[u8; 32]) -> bool {
    let difference = a.iter().zip(b).fold(0, |difference, (a, b)| black_box(difference | (a ^ b)));
    black_box(difference) == 0
}

/// Returns the error for a `method` and `path` that no route answers.
pub(super) fn no_such(method: &Method, path: &str) -> ApiError {
    if table::methods(path).is_empty() { unknown(path) } else { untaken(method, path) }
}

fn unknown(path: &str) -> ApiError {
    let path: String = path.chars().take(200).collect();
    let plain = table::routes().filter(|route| !route.path.contains('{'));
    let similar = closest(&path, plain.map(|route| route.path.to_owned()));
    let hint = match similar.first() {
        Some(similar) => format!("did you mean {similar}?"),
        None => "the API is under /v1; check that mill matches the server's version".to_owned(),
    };
    ApiError::new(Code::NotFound, format!("there is no route {path}")).hint(hint)
}

fn untaken(method: &Method, path: &str) -> ApiError {
    let (short, methods): (String, _) = (path.chars().take(200).collect(), table::methods(path));
    let method: String = method.as_str().chars().take(20).collect();
    ApiError::new(Code::BadMethod, format!("{short} doesn't take {method}"))
        .because(format!("allowed methods: {methods}"))
        .hint("GET reads, POST begins something, PUT sets a secret or the issuer, DELETE on a project undeploys it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_of_a_token_has_no_case() {
        for (header, token) in [
            ("Bearer x", Some("x")),
            ("bearer x", Some("x")),
            ("BEARER x", Some("x")),
            ("Basic x", None),
            ("Bearer", None),
        ] {
            assert_eq!(bearer(header), token, "{header}");
        }
    }
}
