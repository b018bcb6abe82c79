//! Heads of requests and responses on their way through the ingress. Pingora has dropped what is about one connection.

use std::borrow::Cow;

use http::header::{ACCEPT, AsHeaderName, CONNECTION, CONTENT_TYPE, COOKIE, EXPECT, HOST, TE, UPGRADE};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version};
use pingora_core::Result;
use pingora_http::{RequestHeader, ResponseHeader};

use super::origin::Origin;

// Pingora copies a `HeaderName` to keep its spelling, but borrows a string.
pub(super) const REQUEST_ID: &str = "x-request-id";
pub(super) const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_HOST: &str = "x-forwarded-host";
pub(super) const FORWARDED_PORT: &str = "x-forwarded-port";
pub(super) const FORWARDED_PROTO: &str = "x-forwarded-proto";
const REAL_IP: &str = "x-real-ip";

/// Headers of a response that are about its connection alone (RFC 9110 §7.6.1). Pingora sets the others itself.
const OF_CONNECTION: [HeaderName; 2] =
    [HeaderName::from_static("keep-alive"), HeaderName::from_static("proxy-connection")];

/// The host that a request is for, in lower case and without its port; `None`: it names none.
pub(super) fn host(request: &RequestHeader) -> Option<String> {
    let authority = authority(request)?;
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    (!host.is_empty()).then_some(host)
}

/// Pingora has refused requests whose URI and `Host` header name different hosts, or several.
fn authority(request: &RequestHeader) -> Option<Authority> {
    // HTTP/2 has its `:authority` there.
    if let Some(authority) = request.uri.authority() {
        return Some(authority.clone());
    }
    Authority::try_from(request.headers.get(HOST)?.as_bytes()).ok()
}

/// Returns true if a request wants its connection to become a WebSocket. Any other protocol is ignored, as RFC 9110 §7.8
/// lets a server do: curl and Java offer HTTP/2 in this way.
pub(super) fn wants_websocket(request: &RequestHeader) -> bool {
    // Pingora doesn't ask for `Connection: upgrade`, so a request without it would get one, too.
    words(&request.headers, UPGRADE).any(|word| word.eq_ignore_ascii_case("websocket"))
}

/// Returns true if a visitor sends the body only when it is asked for it.
pub(super) fn waits_to_continue(request: &RequestHeader) -> bool {
    words(&request.headers, EXPECT).any(|word| word.eq_ignore_ascii_case("100-continue"))
}

/// Returns true if a request says that its client has used HTTPS with a proxy.
pub(super) fn claims_https(request: &RequestHeader) -> bool {
    words(&request.headers, FORWARDED_PROTO).next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
}

/// Returns true if a request asks for a stream of events.
pub(super) fn wants_events(request: &RequestHeader) -> bool {
    words(&request.headers, ACCEPT).any(|kind| kind.starts_with("text/event-stream"))
}

/// Returns true if a response sends events for as long as both sides like.
pub(super) fn is_event_stream(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

/// The items of a header that is a list. One that is no text is empty, and doesn't hide its neighbours.
pub(super) fn words(headers: &HeaderMap, name: impl AsHeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let items =
        headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(|item| str::from_utf8(item).unwrap_or_default().trim())
}

/// Headers by which requests tell where they come from, beside all `x-forwarded-*`.
const ORIGINS: [&str; 7] = [
    "forwarded",
    "x-real-ip",
    "true-client-ip",
    "client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-request-id",
];

/// The same of particular CDNs. Applications believe them, so they pass only from a trusted proxy.
const OF_CDNS: [&str; 7] = [
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "cf-pseudo-ipv4",
    "cloudfront-viewer-address",
    "do-connecting-ip",
    "fastly-client-ip",
    "x-azure-clientip",
];

fn is_for_proxies(name: &str) -> bool {
    name.starts_with("x-forwarded-") || OF_CDNS.contains(&name)
}

/// Returns a lower-case header name with `-` for each punctuation mark. CGI, WSGI and PHP make one name of `a-b`, `a_b` and `a.b`.
pub(super) fn canonical_name(name: &str) -> Cow<'_, str> {
    let is_other = |c: char| c != '-' && !c.is_ascii_alphanumeric();
    if name.contains(is_other) { name.replace(is_other, "-").into() } else { name.into() }
}

/// Removes the headers that a program may take for the one with this lower-case name.
pub(super) fn remove_any_spelling(request: &mut RequestHeader, name: &str) {
    let name = canonical_name(name);
    let found: Vec<HeaderName> =
        request.headers.keys().filter(|other| canonical_name(other.as_str()) == name).cloned().collect();
    for name in &found {
        request.remove_header(name);
    }
}

/// Returns true if a header tells where a request comes from. Everybody can write that, so only the ingress may.
fn is_origin(name: &str) -> bool {
    is_for_proxies(name) || ORIGINS.contains(&name)
}

/// Makes a visitor's request one to a replica. `original` is what the visitor sent. Other `X-Forwarded-*` than those
/// of the origin pass if they are a trusted proxy's.
pub(super) fn for_replica(
    request: &mut RequestHeader,
    original: &RequestHeader,
    origin: &Origin,
    is_of_proxy: bool,
    id: &HeaderValue,
) -> Result<()> {
    let is_claim = |name: &str| {
        let canonical = canonical_name(name);
        is_origin(&canonical) && !(is_of_proxy && is_for_proxies(name) && canonical == name)
    };
    let is_dropped = |name: &&HeaderName| is_claim(name.as_str()) || *name == EXPECT;
    let claims: Vec<HeaderName> = request.headers.keys().filter(is_dropped).cloned().collect();
    for name in &claims {
        request.remove_header(name);
    }
    join_cookies(request)?;
    request.insert_header(FORWARDED_FOR, origin.address_text.clone())?;
    request.insert_header(REAL_IP, origin.address_text.clone())?;
    request.insert_header(FORWARDED_PROTO, HeaderValue::from_static(origin.scheme.as_str()))?;
    request.insert_header(FORWARDED_PORT, origin.port_text.clone())?;
    request.insert_header(REQUEST_ID, id.clone())?;
    if !request.headers.contains_key(FORWARDED_HOST) {
        // Of HTTP/2 it is the `:authority`.
        match (request.headers.get(HOST).cloned(), original.uri.authority()) {
            (Some(host), _) => request.insert_header(FORWARDED_HOST, host)?,
            (None, Some(authority)) => request.insert_header(FORWARDED_HOST, authority.as_str())?,
            (None, None) => {}
        }
    }
    // gRPC servers want to see it (RFC 9110 §10.1.4).
    if request.version == Version::HTTP_2 && words(&original.headers, TE).any(|word| word == "trailers") {
        request.insert_header(TE, HeaderValue::from_static("trailers"))?;
    }
    Ok(())
}

/// Makes a replica's response one to the visitor.
pub(super) fn for_visitor(response: &mut ResponseHeader, id: &HeaderValue) -> Result<()> {
    if response.status != StatusCode::SWITCHING_PROTOCOLS {
        let is_dropped = |name: &&HeaderName| OF_CONNECTION.contains(name);
        let named = words(&response.headers, CONNECTION).filter(|word| response.headers.contains_key(*word));
        let mut dropped: Vec<HeaderName> = named.filter_map(|word| HeaderName::try_from(word).ok()).collect();
        dropped.extend(response.headers.keys().filter(is_dropped).cloned());
        for name in &dropped {
            response.remove_header(name);
        }
    }
    response.insert_header(REQUEST_ID, id.clone())
}

/// HTTP/2 clients may send one header for each cookie, and HTTP/1.1 has a single one (RFC 9113 §8.2.3).
fn join_cookies(request: &mut RequestHeader) -> Result<()> {
    if request.headers.get_all(COOKIE).iter().nth(1).is_none() {
        return Ok(());
    }
    let cookies: Vec<&[u8]> = request.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    let joined = cookies.join(&b"; "[..]);
    request.insert_header(COOKIE, joined)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::Scheme;

    fn request(uri: &str, headers: &[(&'static str, &str)]) -> RequestHeader {
        let mut request = RequestHeader::build("GET", uri.as_bytes(), None).unwrap();
        for (name, value) in headers {
            request.append_header(*name, *value).unwrap();
        }
        request
    }

    #[test]
    fn host_is_read_however_a_client_writes_it() {
        for (host_header, expected) in [
            ("Shop.Test", Some("shop.test")),
            ("shop.test.:8080", Some("shop.test")),
            ("a test", None),
            ("", None),
        ] {
            let request = request("/", &[("host", host_header)]);
            assert_eq!(host(&request).as_deref(), expected, "{host_header}");
        }
        assert_eq!(host(&request("/", &[])), None);
    }

    #[test]
    fn replica_gets_the_true_origin_and_nothing_that_a_visitor_says_of_it() {
        let original = request(
            "/a?b=c",
            &[
                ("host", "shop.test:444"),
                ("x-forwarded-for", "10.0.0.1"),
                ("X_Forwarded_For", "10.0.0.1"),
                ("x-forwarded-prefix", "/admin"),
                ("x-forwarded-ssl", "off"),
                ("x-real-ip", "10.0.0.1"),
                ("true-client-ip", "10.0.0.1"),
                ("forwarded", "for=10.0.0.1"),
                ("x-request-id", "mine"),
                ("cookie", "a=1"),
                ("cookie", "b=2"),
                ("accept", "*/*"),
            ],
        );
        let origin = Origin::new([192, 0, 2, 7].into(), Scheme::Https, 444);
        let mut request = original.clone();
        for_replica(&mut request, &original, &origin, false, &HeaderValue::from_static("c0ffee")).unwrap();
        let headers = request.headers.iter();
        let mut left: Vec<String> =
            headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
        left.sort();
        let expected = [
            "accept: */*",
            "cookie: a=1; b=2",
            "host: shop.test:444",
            "x-forwarded-for: 192.0.2.7",
            "x-forwarded-host: shop.test:444",
            "x-forwarded-port: 444",
            "x-forwarded-proto: https",
            "x-real-ip: 192.0.2.7",
            "x-request-id: c0ffee",
        ];
        assert_eq!(left, expected);
    }
}
