//! Receives a builder's push on a loopback port, by the OCI distribution protocol.
//!
//! It serves no content. It claims to have each blob that isn't known to be wanted, because Docker asks by compressed digests
//! that only it can map to layers. The manifest then shows whether a claim was wrong, and another push is needed.
//!
//! Any local user can connect, so only the documents that the image's ID names are believed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, head, patch, post};
use futures::StreamExt as _;
use mill_model::Digest;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::select::OciDocument;
use super::{Extent, LocalImage, digest_of, temporary_file};

/// Docker compresses a layer below 10 MB again unless it has pushed it to the same address before. Any other port works too.
const PREFERRED_PORT: u16 = 4409;

const DIGEST_HEADER: &str = "docker-content-digest";

pub(crate) struct Receiver {
    address: SocketAddr,
    inbox: SharedInbox,
    server: JoinHandle<io::Result<()>>,
}

/// The result of one push.
pub(crate) enum Delivery {
    Complete(LocalImage),
    /// The next push will bring the rest.
    Partial,
    /// It had no plain manifest of the image, as with an image for several platforms.
    Unusable,
}

#[derive(Default)]
struct Inbox {
    was_contacted: bool,
    wanted: BTreeSet<Digest>,
    uploads: Vec<Option<File>>,
    blobs: BTreeMap<Digest, Extent>,
    manifest: Option<(Digest, OciDocument)>,
}

#[derive(Clone, Default)]
struct SharedInbox(Arc<Mutex<Inbox>>);

impl Receiver {
    pub(crate) async fn start(wanted: BTreeSet<Digest>) -> io::Result<Self> {
        let addresses = [PREFERRED_PORT, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let listener = TcpListener::bind(addresses.as_slice()).await?;
        let address = listener.local_addr()?;
        let inbox = SharedInbox::default();
        inbox.lock().wanted = wanted;

        let router = Router::new()
            .route("/v2/", get(async || [("docker-distribution-api-version", "registry/2.0")]))
            .route("/v2/mill/manifests/{reference}", get(get_manifest).put(put_manifest))
            .route("/v2/mill/blobs/{digest}", head(head_blob))
            .route("/v2/mill/blobs/uploads/", post(begin_upload))
            .route("/v2/mill/blobs/uploads/{number}", patch(continue_upload).put(finish_upload))
            .with_state(inbox.clone());
        let server = tokio::spawn(axum::serve(listener, router).into_future());
        Ok(Self { address, inbox, server })
    }

    /// The name to which the builder pushes.
    pub(crate) fn image_name(&self) -> String {
        format!("{}/mill:export", self.address)
    }

    /// Returns true if a client has asked for the manifest.
    pub(crate) fn was_contacted(&self) -> bool {
        self.inbox.lock().was_contacted
    }

    /// Checks the last push. `id` is the digest of the image's config or manifest, and `needed` has a flag for each layer.
    pub(crate) fn delivery(&self, id: &Digest, needed: &[bool]) -> Delivery {
        let mut inbox = self.inbox.lock();
        let Some((digest, OciDocument { config: Some(config), layers, .. })) = inbox.manifest.take() else {
            return Delivery::Unusable;
        };
        if digest != *id && config.digest != *id {
            return Delivery::Unusable;
        }

        let needed = layers.iter().zip(needed).filter(|(_, is_needed)| **is_needed).map(|(layer, _)| layer);
        let mut missing: Vec<Digest> = needed.chain([&config]).map(|blob| blob.digest.clone()).collect();
        missing.retain(|digest| !inbox.blobs.contains_key(digest));
        match inbox.blobs.get(&config.digest) {
            Some(config) if missing.is_empty() => {
                let contents = layers.iter().map(|layer| inbox.blobs.get(&layer.digest).cloned()).collect();
                LocalImage::assemble(config.clone(), contents).map_or(Delivery::Unusable, Delivery::Complete)
            }
            _ => {
                inbox.wanted.extend(missing);
                Delivery::Partial
            }
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl SharedInbox {
    fn lock(&self) -> MutexGuard<'_, Inbox> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes an upload's file, so that no other request can write to it, and appends a body.
    async fn append(&self, number: usize, body: Body) -> Result<File, StatusCode> {
        let file = self.lock().uploads.get_mut(number).and_then(Option::take);
        let mut file = file.ok_or(StatusCode::NOT_FOUND)?;
        let mut parts = body.into_data_stream();
        while let Some(part) = parts.next().await {
            file.write_all(&part.map_err(refuse)?).map_err(refuse)?;
        }
        Ok(file)
    }

    /// Keeps a file for the next request of its upload.
    fn suspend(&self, file: File) -> Result<Response, StatusCode> {
        let last_byte = file.metadata().map_err(refuse)?.len().saturating_sub(1);
        let mut inbox = self.lock();
        let number = inbox.uploads.len();
        inbox.uploads.push(Some(file));
        let headers = [
            ("location", format!("/v2/mill/blobs/uploads/{number}")),
            ("docker-upload-uuid", number.to_string()),
            ("range", format!("0-{last_byte}")),
        ];
        Ok((StatusCode::ACCEPTED, headers).into_response())
    }
}

async fn get_manifest(State(inbox): State<SharedInbox>) -> Response {
    inbox.lock().was_contacted = true;
    let error = serde_json::json!({"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]});
    (StatusCode::NOT_FOUND, axum::Json(error)).into_response()
}

async fn put_manifest(State(inbox): State<SharedInbox>, body: Bytes) -> Result<Response, StatusCode> {
    let digest = digest_of(&*body).map_err(refuse)?;
    inbox.lock().manifest = Some((digest.clone(), serde_json::from_slice(&body).map_err(refuse)?));
    Ok(created(&digest))
}

async fn head_blob(State(inbox): State<SharedInbox>, Path(digest): Path<Digest>) -> Response {
    let inbox = inbox.lock();
    let size = match inbox.blobs.get(&digest) {
        Some(blob) => blob.size,
        None if inbox.wanted.contains(&digest) => return StatusCode::NOT_FOUND.into_response(),
        // The size only appears in the pushed manifest, which isn't kept.
        None => 1,
    };
    [("content-length", size.to_string()), (DIGEST_HEADER, digest.to_string())].into_response()
}

async fn begin_upload(State(inbox): State<SharedInbox>) -> Result<Response, StatusCode> {
    inbox.suspend(temporary_file().map_err(refuse)?)
}

async fn continue_upload(
    State(inbox): State<SharedInbox>,
    Path(number): Path<usize>,
    body: Body,
) -> Result<Response, StatusCode> {
    inbox.suspend(inbox.append(number, body).await?)
}

async fn finish_upload(
    State(inbox): State<SharedInbox>,
    Path(number): Path<usize>,
    body: Body,
) -> Result<Response, StatusCode> {
    let blob = Extent::whole(inbox.append(number, body).await?).map_err(refuse)?;
    let digest = digest_of(blob.clone()).map_err(refuse)?;
    inbox.lock().blobs.insert(digest.clone(), blob);
    Ok(created(&digest))
}

fn created(digest: &Digest) -> Response {
    (StatusCode::CREATED, [(DIGEST_HEADER, digest.to_string())]).into_response()
}

/// Builders don't retry after this status. The full export that follows reports a lasting cause, such as a full disk.
fn refuse(error: impl std::error::Error) -> StatusCode {
    tracing::debug!(%error, "failed to receive a part of the image");
    StatusCode::BAD_REQUEST
}
