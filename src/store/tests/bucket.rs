//! Tests the store against a server that answers as the S3 API reference has it.

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest as _, Md5};

use super::*;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    requests: u32,
    forbids_deletes: bool,
}

fn error(status: StatusCode, xml: &str) -> (StatusCode, Bytes) {
    (status, format!("<Error>{xml}</Error>").into())
}

/// Lists one key a page, in Google's namespace. It wants the region `there` and checksums, and tells some requests to slow down.
async fn answer(
    State(bucket): State<Arc<Mutex<Bucket>>>,
    Query(query): Query<BTreeMap<String, String>>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    body: Bytes,
) -> (StatusCode, Bytes) {
    let Bucket { objects, requests, forbids_deletes } = &mut *bucket.lock().unwrap();
    let key = uri.path().strip_prefix("/bucket/").unwrap();
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    *requests += 1;
    match (method.as_str(), objects.get(key)) {
        _ if requests.is_multiple_of(40) => error(StatusCode::SERVICE_UNAVAILABLE, "<Code>SlowDown</Code>"),
        _ if !query["X-Amz-Credential"].contains("/there/") => error(
            StatusCode::BAD_REQUEST,
            "<Code>AuthorizationQueryParametersError</Code><Region>there</Region>",
        ),
        ("GET", _) if key.is_empty() => {
            let is_next = |key: &String| {
                key.starts_with(&query["prefix"]) && Some(key) > query.get("continuation-token")
            };
            let page = objects.iter().find(|(key, _)| is_next(key)).map(|(key, object)| {
                let entry =
                    format!("<Key>{key}</Key><Generation>1</Generation><Size>{}</Size>", object.len());
                format!("<Contents>{entry}</Contents><NextContinuationToken>{key}</NextContinuationToken>")
            });
            let start =
                "<?xml version='1.0'?><ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>";
            (StatusCode::OK, format!("{start}{}</ListBucketResult>", page.unwrap_or_default()).into())
        }
        ("GET", Some(object)) => {
            match header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
                Some((first, last)) => (
                    StatusCode::PARTIAL_CONTENT,
                    object.slice(first.parse::<usize>().unwrap()..=last.parse().unwrap()),
                ),
                None => (StatusCode::OK, object.clone()),
            }
        }
        ("GET", None) => error(StatusCode::NOT_FOUND, "<Code>NoSuchKey</Code>"),
        ("PUT", _) if header("content-md5") != Some(&BASE64.encode(Md5::digest(&body))) => {
            error(StatusCode::BAD_REQUEST, "<Code>InvalidRequest</Code>")
        }
        ("PUT", _) => {
            objects.insert(key.to_owned(), body);
            (StatusCode::OK, Bytes::new())
        }
        _ if *forbids_deletes => error(StatusCode::FORBIDDEN, "<Code>AccessDenied</Code>"),
        _ => {
            objects.remove(key);
            (StatusCode::NO_CONTENT, Bytes::new())
        }
    }
}

#[test]
fn bucket_in_another_region_works_through_pages_and_temporary_errors_and_without_deletes() {
    let runtime = files::runtime().unwrap();
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let location = format!("s3:http://{}/bucket/mill", listener.local_addr().unwrap());
    let server = axum::Router::new()
        .fallback(answer)
        .layer(axum::extract::DefaultBodyLimit::disable())
        .with_state(Arc::clone(&bucket));
    runtime.spawn(axum::serve(listener, server).into_future());
    let scene = Scene::new(&location, false);
    let last = scene.round_trip();
    assert!(bucket.lock().unwrap().objects.keys().all(|key| key.starts_with("mill/")));

    bucket.lock().unwrap().forbids_deletes = true;
    scene.assert_restores(&scene.save(Some(&last)));
    let before = bucket.lock().unwrap().objects.len();
    assert_eq!(
        [scene.forget(&last), scene.prune()],
        [Err(StoreError::AppendOnly), Err(StoreError::AppendOnly)]
    );
    assert_eq!(bucket.lock().unwrap().objects.len(), before);
}
