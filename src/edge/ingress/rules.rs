//! Changes that the rules of a route make to requests and responses.

use std::net::SocketAddrV4;

use http::header::{AUTHORIZATION, COOKIE, SET_COOKIE, STRICT_TRANSPORT_SECURITY};
use http::{HeaderName, Uri};
use mill_model::ingress::IngressPath;
use mill_model::route::{Redirect, Route};
use pingora_core::{ErrorType, OrErr as _, Result};
use pingora_http::{RequestHeader, ResponseHeader};

use super::Scheme;
use super::headers::remove_any_spelling;

const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const FORWARDED_USER: HeaderName = HeaderName::from_static("x-forwarded-user");

/// The cookie that names a visitor's replica. Each route sets it for its own path.
const STICKY: &str = "mill-replica";

/// Changes a request before a replica gets it. `user` has logged in.
pub(super) fn for_replica(route: &Route, request: &mut RequestHeader, user: Option<&str>) -> Result<()> {
    if route.rules.strip_prefix && route.path != "/" {
        let mut parts = request.uri.clone().into_parts();
        let path = own_path(route, request).try_into();
        parts.path_and_query = Some(path.or_err(ErrorType::InvalidHTTPHeader, "the rest of a path")?);
        request.set_uri(Uri::from_parts(parts).or_err(ErrorType::InvalidHTTPHeader, "the rest of a path")?);
        request.insert_header(FORWARDED_PREFIX, route.path.as_str())?;
    }
    if let Some(user) = user {
        // Programs with a login of their own would take it for theirs, and refuse it.
        request.remove_header(&AUTHORIZATION);
        request.insert_header(FORWARDED_USER, user.as_bytes())?;
    }
    if route.rules.compress {
        super::compression::restore_tags(request)?;
    }
    let rules = &route.rules.request_headers;
    for rule in rules {
        remove_any_spelling(request, &rule.name.to_ascii_lowercase());
    }
    let mut set = rules.iter().filter(|rule| !rule.value.is_empty());
    set.try_for_each(|rule| request.append_header(rule.name.clone(), rule.value.as_str()).map(drop))
}

/// Changes a response before a visitor gets it who has come by `scheme`.
pub(super) fn for_visitor(route: &Route, response: &mut ResponseHeader, scheme: Scheme) -> Result<()> {
    // RFC 6797 §7.2
    if let Some(age) = route.rules.hsts.filter(|_| scheme == Scheme::Https) {
        response.insert_header(STRICT_TRANSPORT_SECURITY, format!("max-age={}", age.as_secs()))?;
    }
    let rules = &route.rules.response_headers;
    for rule in rules {
        response.remove_header(&rule.name);
    }
    let mut set = rules.iter().filter(|rule| !rule.value.is_empty());
    set.try_for_each(|rule| response.append_header(rule.name.clone(), rule.value.as_str()).map(drop))
}

/// The address to which a redirect sends a request.
pub(super) fn location(route: &Route, redirect: &Redirect, request: &RequestHeader) -> String {
    match redirect.origin() {
        Some(origin) => format!("{origin}{}", own_path(route, request)),
        None => redirect.to.clone(),
    }
}

/// The path and query of a request, without the route's prefix if the route strips that.
fn own_path(route: &Route, request: &RequestHeader) -> String {
    let whole = request.uri.path_and_query().map_or("/", |path| path.as_str());
    let stripped = whole.strip_prefix(route.path.trim_end_matches('/')).filter(|_| route.rules.strip_prefix);
    let rest = stripped.unwrap_or(whole);
    if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") }
}

/// The healthy replica that a visitor's cookie names.
pub(super) fn sticky_replica(path: &IngressPath, request: &RequestHeader) -> Option<SocketAddrV4> {
    let cookies =
        request.headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut values = cookies.filter_map(|cookie| {
        let value = str::from_utf8(cookie).ok()?.trim().strip_prefix(STICKY)?.strip_prefix('=')?;
        u32::from_str_radix(value, 16).ok()
    });
    values.find_map(|value| path.replicas.iter().copied().find(|replica| mark(*replica) == value))
}

/// Has a visitor's browser name this replica from now on.
pub(super) fn stick(
    route: &Route,
    response: &mut ResponseHeader,
    replica: SocketAddrV4,
    scheme: Scheme,
) -> Result<()> {
    let path = if route.path.contains(';') { "/" } else { &route.path };
    let secure = if scheme == Scheme::Https { "; Secure" } else { "" };
    let cookie = format!("{STICKY}={:08x}; Path={path}; HttpOnly; SameSite=Lax{secure}", mark(replica));
    response.append_header(SET_COOKIE, cookie).map(drop)
}

/// The value by which all nodes, of whichever version, know a replica.
fn mark(replica: SocketAddrV4) -> u32 {
    let ([a, b, c, d], [high, low]) = (replica.ip().octets(), replica.port().to_be_bytes());
    crc32fast::hash(&[a, b, c, d, high, low])
}
