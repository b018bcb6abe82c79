//! Tests the registry client with unresponsive mirrors and with rate limits.

#![expect(clippy::unwrap_used, reason = "a test that can't set up its registries fails")]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use mill_drivers_runtime::images::{Images as _, Login, PullError, RegistrySettings, Store};
use mill_model::{ImageRef, Timings};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::servers::web::Web;

const LOOPBACK: &str = "127.0.0.1";
const CONFIG: &str = r#"{"rootfs":{"type":"layers","diff_ids":[]}}"#;

fn store(settings: RegistrySettings) -> Store {
    Store::new(Path::new("/nonexistent/containerd.sock"), settings, Arc::default())
}

fn digest(text: &str) -> String {
    mill_model::Digest::from_sha256(Sha256::digest(text).into()).into()
}

fn manifest() -> String {
    let kind = "application/vnd.oci.image";
    let config = json!({ "mediaType": format!("{kind}.config.v1+json"), "digest": digest(CONFIG), "size": CONFIG.len() });
    json!({ "schemaVersion": 2, "mediaType": format!("{kind}.manifest.v1+json"), "config": config, "layers": [] }).to_string()
}

fn image(registry: &Web, repository: &str) -> ImageRef {
    format!("{LOOPBACK}:{}/{repository}@{}", registry.port, digest(&manifest())).parse().unwrap()
}

fn serve_image(line: &str, _: Option<&str>) -> (String, String) {
    ("200 OK".to_owned(), if line.contains("/blobs/") { CONFIG.to_owned() } else { manifest() })
}

#[tokio::test]
async fn unresponsive_mirrors_delay_only_the_first_request() {
    // The kernel drops SYN packets while the accept queue is full.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dropping = socket.listen(0).unwrap();
    let _queued = TcpStream::connect(dropping.local_addr().unwrap()).await.unwrap();
    let silent = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let stalling = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let mut settings = RegistrySettings::default();
    let mut registries = vec![];
    for mirror in [&dropping, &silent, &stalling] {
        let registry = Web::start(LOOPBACK, None, serve_image).await;
        let mirror = mirror.local_addr().unwrap().to_string().parse().unwrap();
        settings.mirrors.insert(image(&registry, "web").registry, mirror);
        registries.push(registry);
    }
    let send_only_headers = async {
        let mut stream = stalling.accept().await.unwrap().0;
        stream.read_u8().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n").await.unwrap();
        stream
    };
    let store = store(settings);
    let images: Vec<_> = registries.iter().map(|registry| image(registry, "web")).collect();
    let configs = try_join_all(images.iter().map(|image| store.config(image)));
    let configs = timeout(Timings::default().resolve_deadline / 2, configs);
    tokio::join!(configs, send_only_headers).0.unwrap().unwrap();
    for image in images {
        let tag = format!("{}/db:1", image.registry).parse().unwrap();
        timeout(Duration::from_secs(2), store.resolve(&tag)).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn concurrent_and_later_requests_share_one_manifest_download() {
    let registry = Web::start(LOOPBACK, None, serve_image).await;
    let store = store(RegistrySettings::default());
    let image = image(&registry, "web");
    try_join_all((0..6).map(|_| store.config(&image))).await.unwrap();
    store.config(&image).await.unwrap();
    let requests = registry.asked();
    let downloads = requests.iter().filter(|line| line.starts_with("GET /v2/web/manifests/"));
    assert_eq!(downloads.count(), 1, "{requests:?}");
}

#[tokio::test]
async fn cached_manifest_needs_current_access_to_its_repository() {
    // Confirms every HEAD and serves the config, but has no manifest.
    let pretend = |line: &str, _: Option<&str>| {
        if line.starts_with("GET") && line.contains("/manifests/") {
            return ("404 No".to_owned(), String::new());
        }
        serve_image(line, None)
    };
    let is_revoked = Arc::new(AtomicBool::new(false));
    let revoked = Arc::clone(&is_revoked);
    let private = move |line: &str, login: Option<&str>| {
        if !line.contains("/web/manifests/") {
            pretend(line, login)
        } else if login.is_none() || revoked.load(Ordering::Relaxed) {
            ("401 Who\r\nwww-authenticate: Basic realm=\"x\"".to_owned(), String::new())
        } else {
            serve_image(line, login)
        }
    };
    let registry = Web::start(LOOPBACK, None, private).await;
    let other = Web::start(LOOPBACK, None, pretend).await;
    let store = store(RegistrySettings::default());
    let web = image(&registry, "web");
    store.know([(web.registry.clone(), Login { user: "ann".to_owned(), password: "x".to_owned() })].into());
    store.config(&web).await.unwrap();
    for alias in [image(&other, "web"), image(&registry, "public")] {
        assert!(matches!(store.config(&alias).await, Err(PullError::NoSuchImage { .. })), "{alias}");
    }
    is_revoked.store(true, Ordering::Relaxed);
    assert!(matches!(store.config(&web).await, Err(PullError::Unauthorized { .. })));
    is_revoked.store(false, Ordering::Relaxed);
    store.know([].into());
    assert!(matches!(store.config(&web).await, Err(PullError::Unauthorized { .. })));
}

#[tokio::test]
async fn status_429_of_a_registry_or_token_service_is_a_rate_limit() {
    for (seconds, shown, delay) in [(7, "7s", Some(Duration::from_secs(7))), (3600, "1h", None)] {
        let refusal = format!("429 Slow\r\nretry-after: {seconds}");
        let limited = Web::start(LOOPBACK, None, move |_, _| (refusal.clone(), String::new())).await;
        let challenge =
            format!("401 Who\r\nwww-authenticate: Bearer realm=\"http://{LOOPBACK}:{}/t\"", limited.port);
        let with_tokens = Web::start(LOOPBACK, None, move |_, _| (challenge.clone(), String::new())).await;
        for image in [image(&limited, "web"), image(&with_tokens, "web")] {
            let error = store(RegistrySettings::default()).config(&image).await.unwrap_err();
            let host = image.registry;
            let remedy =
                format!("retry in {shown}, run `mill registry login {host}`, or set `registry-mirrors`");
            assert_eq!(
                error.in_short(),
                format!("the rate limit of {host} is exceeded (status 429): {remedy}")
            );
            assert!(error.is_busy() && !error.is_permanent());
            assert_eq!(error.retry_delay(Duration::from_secs(1)), delay);
        }
    }
}
