//! Serves a browser on this machine, and passes its requests on to the cluster.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mill_api::Api;
use mill_api::client::RelayedRequest;
use mill_api::sse::LAST_EVENT_ID;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::error::CliError;
use crate::exit::Exit;

/// The dashboard's largest request has a few short fields.
const BODY_BYTES_MAX: usize = 16 << 10;

/// Stores the key where the dashboard of any version looks for its token. A fragment is sent to no server.
const LOGIN_PAGE: &str = r#"<!doctype html><title>Mill</title><link rel="icon" href="/ui/icon.svg">
<script>sessionStorage.setItem("mill-token", location.hash.slice(1)); location.replace("/ui");</script>
"#;

/// The paths below `/v1/` that the dashboard reads. With any others, the key could read secrets or create a lasting token.
const READS: [&str; 18] = [
    "actors",
    "allocs",
    "deploys/*",
    "deploys/*/diff",
    "events",
    "history",
    "load",
    "logs",
    "nodes",
    "ports",
    "problems",
    "projects",
    "projects/*/services/*/why",
    "routes",
    "services",
    "status",
    "volumes",
    "whoami",
];

/// The paths of its buttons.
const ACTIONS: [&str; 6] = [
    "actors/restart",
    "deploys/*/cancel",
    "deploys/*/promote",
    "projects/*/rollback",
    "projects/*/services/*/restart",
    "projects/*/services/*/scale",
];

type Body = BoxBody<Bytes, hyper::Error>;

pub(super) struct Proxy {
    api: Api,
    /// The bearer token that the proxy accepts. It is random, and worthless once this process has ended.
    key: String,
    signed_in: Notify,
}

impl Proxy {
    pub(super) fn new(api: Api) -> Result<Self, CliError> {
        let mut random = [0; 16];
        let drawn = mill_local::tls::provider().secure_random.fill(&mut random);
        drawn.map_err(|_| CliError::new(Exit::Failed, "failed to get random numbers from the system"))?;
        Ok(Self { api, key: format!("{:032x}", u128::from_le_bytes(random)), signed_in: Notify::new() })
    }

    pub(super) fn login_url(&self, address: SocketAddr) -> String {
        format!("http://{address}/login#{}", self.key)
    }

    /// Waits for a request that has the key.
    pub(super) async fn signed_in(&self) {
        self.signed_in.notified().await;
    }

    pub(super) async fn serve(&self, stream: TcpStream) {
        let service = service_fn(|request| async { Ok::<_, Infallible>(self.answer(request).await) });
        // The timer closes connections that send no request. Other errors mean that the browser has left.
        let _ = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        if head.method == Method::GET && head.uri.path() == "/login" {
            return page(StatusCode::OK, "text/html; charset=utf-8", LOGIN_PAGE.to_owned());
        }
        if self.has_key(&head) {
            self.signed_in.notify_one();
        } else if !is_dashboard_file(&head) {
            return refusal(
                StatusCode::UNAUTHORIZED,
                "This page isn't signed in. Open the link that `mill ui` has printed.",
            );
        }
        let body = match (&head.method, Limited::new(body, BODY_BYTES_MAX).collect().await) {
            (&Method::GET, _) if is_dashboard_file(&head) || is_among(&READS, &head) => None,
            (&Method::POST, Ok(body)) if is_among(&ACTIONS, &head) => Some(body.to_bytes()),
            _ => {
                return refusal(StatusCode::BAD_REQUEST, "`mill ui` forwards only the dashboard's requests.");
            }
        };
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let last_event_id =
            head.headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok()).unwrap_or_default();
        let relayed = self.api.relay(RelayedRequest { path, body, last_event_id }).await;
        relayed.unwrap_or_else(|error| refusal(StatusCode::BAD_GATEWAY, &CliError::from(error).in_a_line()))
    }

    /// Compares in a time that doesn't depend on the place of a difference.
    fn has_key(&self, head: &Parts) -> bool {
        let given =
            head.headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        given.is_some_and(|given| {
            let difference = given.iter().zip(self.key.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
            given.len() == self.key.len() && std::hint::black_box(difference) == 0
        })
    }
}

fn is_among(patterns: &[&str], head: &Parts) -> bool {
    let Some(path) = head.uri.path().strip_prefix("/v1/") else { return false };
    let matches = |(wanted, given): (&str, &str)| match wanted {
        "*" => given.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'),
        word => word == given,
    };
    patterns.iter().any(|pattern| {
        pattern.split('/').count() == path.split('/').count()
            && pattern.split('/').zip(path.split('/')).all(matches)
    })
}

/// A browser loads these files without a token. They hold no data.
fn is_dashboard_file(head: &Parts) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'.')
    };
    let path = head.uri.path();
    head.method == Method::GET && (path == "/ui" || path.strip_prefix("/ui/").is_some_and(is_name))
}

fn refusal(status: StatusCode, message: &str) -> Response<Body> {
    page(status, "application/json", json!({"message": message}).to_string())
}

fn page(status: StatusCode, kind: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Full::from(text).map_err(|never| match never {}).boxed());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the status of a request. The cluster can't be reached, so 502 shows that the request was passed on.
    async fn status(proxy: &Proxy, request: &str, key: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut browser = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: Bearer {key}\r\n\r\n"
        );
        browser.write_all(head.as_bytes()).await.unwrap();
        proxy.serve(listener.accept().await.unwrap().0).await;
        let mut response = String::new();
        browser.read_to_string(&mut response).await.unwrap();
        assert!(!response.contains(&proxy.key));
        response.split(' ').nth(1).unwrap().to_owned()
    }

    #[tokio::test]
    async fn only_the_dashboards_files_are_passed_on_without_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let proxy = Proxy::new(Api::local(directory.path().join("none.sock"))).unwrap();
        let (longer, other) = (format!("{}0", proxy.key), "0".repeat(32));
        for (request, key, expected) in [
            ("GET /login", "", "200"),
            ("GET /ui", "", "502"),
            ("GET /ui/app.js", "", "502"),
            ("GET /v1/status", &proxy.key, "502"),
            ("POST /v1/deploys/1/cancel", &proxy.key, "502"),
            ("DELETE /v1/projects/shop", &proxy.key, "400"),
            ("POST /v1/tokens", &proxy.key, "400"),
            ("POST /v1/deploys", &proxy.key, "400"),
            ("GET /v1/secrets/key/value", &proxy.key, "400"),
            ("GET /v1/deploys/..%2ftokens", &proxy.key, "400"),
            ("GET /v1/status", "", "401"),
            ("GET /v1/status", &other, "401"),
            ("GET /v1/status", &longer, "401"),
            ("POST /ui", "", "401"),
            ("GET /ui/../v1/status", "", "401"),
            ("GET /ui/%2e%2e", "", "401"),
        ] {
            assert_eq!(status(&proxy, request, key).await, expected, "{request}");
        }
    }
}
