//! Implements a client for registries (OCI distribution specification, which is Docker's registry API v2).
//!
//! Plain HTTP is used for loopback addresses and for registries that are configured as insecure, unless they turn out to
//! speak TLS. All others use HTTPS.
//!
//! A challenge is answered in the requested way. One way is a token, fetched from the address in the challenge, with
//! the node's login for the registry if it has one, else anonymously. The other is that login itself. No credentials
//! are sent before a challenge. A login is sent only to its registry, or to the token service that the registry
//! names. It is sent over plain HTTP only if the registry uses plain HTTP.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mill_model::image::{DEFAULT_REGISTRY, canonical_registry};
use mill_model::{Digest, ImageRef, Timings, limits};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderMap, RANGE, WWW_AUTHENTICATE};
use reqwest::{Method, Response, StatusCode, Url};

use super::config::{self, ImageConfig, sha256};
use super::error::{InvalidImage, PullError};
use super::logins::{CredentialHelper, Login, Logins};
use super::manifest::{self, Descriptor, Document, Manifest, Platform};
use cache::ManifestCache;
use challenge::Challenge;
use credentials::{CredentialCache, RegistryAuth};
use fallback::{Content, MirrorHealth};
pub(super) use http::Body;
use http::{Http, Request, check_hop, is_same_server};
use mill_drivers_system::files::NamedLocks;
use mill_drivers_system::retry_after::retry_after;
pub use mirror::RegistryMirror;

mod cache;
mod challenge;
mod credentials;
mod fallback;
mod helper;
mod http;
mod mirror;

/// Docker's registry answers at another name than the one its images carry.
const DOCKER_HOST: &str = "registry-1.docker.io";

/// Bytes of a token's answer: a token has a few kilobytes.
const TOKEN_BYTES_MAX: u64 = 256 << 10;

/// Settings of a node for single registries. The keys are hosts as images name them, with a port if they have one.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RegistrySettings {
    /// Registries that may be spoken to without TLS, beside those of the machine itself.
    pub insecure: BTreeSet<String>,
    /// Programs that know the logins of registries.
    pub helpers: BTreeMap<String, CredentialHelper>,
    /// Registries that are asked first.
    pub mirrors: BTreeMap<String, RegistryMirror>,
}

#[derive(Debug)]
pub(super) struct Registry {
    settings: RegistrySettings,
    timings: Arc<Timings>,
    http: Http,
    /// Registries that were expected to speak no TLS, and do.
    with_tls: Mutex<BTreeSet<String>>,
    /// Credentials that registries ask for.
    proofs: CredentialCache,
    /// By host, since one host may mirror several registries.
    mirror_health: BTreeMap<String, MirrorHealth>,
    manifests: ManifestCache,
    /// Lets concurrent requests for one manifest share a download.
    manifest_downloads: NamedLocks,
}

/// A manifest or index as a registry gave it.
#[derive(Debug, Clone)]
pub(super) struct RawManifest {
    pub(super) digest: Digest,
    pub(super) media_type: Option<String>,
    pub(super) body: Vec<u8>,
}

/// Request to a registry. The path is relative to the repository: `/manifests/v1`.
struct Ask<'a> {
    image: &'a ImageRef,
    method: Method,
    path: String,
    headers: HeaderMap,
}

impl Registry {
    pub(super) fn new(settings: RegistrySettings, timings: Arc<Timings>) -> Self {
        let canonical = |(host, helper): (String, _)| (canonical_registry(&host).to_owned(), helper);
        let helpers = settings.helpers.into_iter().map(canonical).collect();
        let hosts = settings.mirrors.values().map(RegistryMirror::host);
        Self {
            mirror_health: hosts.map(|host| (host.to_owned(), MirrorHealth::new(host))).collect(),
            manifests: ManifestCache::default(),
            manifest_downloads: NamedLocks::default(),
            settings: RegistrySettings { helpers, ..settings },
            http: Http::new(timings.pull_stalled_after),
            timings,
            with_tls: Mutex::default(),
            proofs: CredentialCache::default(),
        }
    }

    /// From now on the node is known so to registries.
    pub(super) fn know(&self, logins: Logins) {
        self.proofs.know(logins);
    }

    /// The digest that the reference's tag means now.
    pub(super) async fn resolve(&self, image: &ImageRef) -> Result<Digest, PullError> {
        let head = |source: ImageRef| {
            async move { self.send(&manifest_of(&source, Method::HEAD, image.reference())).await }.boxed()
        };
        let told = match self.with_mirror(image, Content::Manifest, head).await {
            Ok(answer) => answer.headers().get("docker-content-digest").cloned(),
            Err(error) if error.may_be_of_method() => None,
            Err(error) => return Err(error),
        };
        match told.and_then(|value| value.to_str().ok()?.parse().ok()) {
            Some(digest) => Ok(digest),
            // Some registries refuse HEAD, and the header is optional: the body always has a digest.
            None => Ok(self.manifest(image, image.reference()).await?.digest),
        }
    }

    /// A manifest or index by tag or digest. A digest asked for is checked.
    pub(super) async fn manifest(&self, image: &ImageRef, reference: &str) -> Result<RawManifest, PullError> {
        let get = |source| async move { self.cached_manifest(&source, reference).await }.boxed();
        self.with_mirror(image, Content::Manifest, get).await
    }

    async fn cached_manifest(&self, image: &ImageRef, reference: &str) -> Result<RawManifest, PullError> {
        let key = cache::key(image, reference);
        let download = self.manifest_downloads.take(&key).await;
        if let Some(manifest) = self.manifests.get(&key) {
            drop(download);
            match self.send(&manifest_of(image, Method::HEAD, reference)).await {
                Ok(_) => return Ok(manifest),
                Err(error) if error.may_be_of_method() => {}
                Err(error) => return Err(error),
            }
        }
        let manifest = self.download_manifest(image, reference).await?;
        self.manifests.insert(cache::key(image, manifest.digest.as_str()), manifest.clone());
        Ok(manifest)
    }

    async fn download_manifest(&self, image: &ImageRef, reference: &str) -> Result<RawManifest, PullError> {
        let answer = self.send(&manifest_of(image, Method::GET, reference)).await?;
        let media_type = answer.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.map(|text| text.split(';').next().unwrap_or(text).trim().to_owned());
        let url = http::shown(answer.url());
        let body = self.small_body(image, answer, ("the manifest", limits::MANIFEST_BYTES_MAX)).await?;
        let text = sha256(&body);
        let wanted: Option<Digest> = reference.parse().ok();
        if let Some(wanted) = wanted.filter(|wanted| wanted.as_str() != text) {
            return Err(PullError::DigestMismatch { url, wanted });
        }
        // What `sha256` writes always parses.
        let digest = text.parse().map_err(|_| PullError::NotPinned { image: image.clone().into() })?;
        Ok(RawManifest { digest, media_type, body })
    }

    /// The settings of a pinned image for this machine.
    pub(super) async fn config(&self, image: &ImageRef) -> Result<ImageConfig, PullError> {
        let mut given = self.manifest(image, image.reference()).await?;
        let mut document = manifest::read(image, given.media_type.as_deref(), &given.body)?;
        if let Document::Index(entries) = &document {
            let entry = manifest::choose(image, entries, &Platform::here())?;
            given = self.manifest(image, entry.digest.as_str()).await?;
            document = manifest::read(image, Some(&entry.media_type), &given.body)?;
        }
        let Document::Manifest(Manifest { config: Descriptor { digest, .. }, .. }) = document else {
            let reason = InvalidImage::MediaType { found: given.media_type.unwrap_or_default() };
            return Err(PullError::Unusable { image: image.clone().into(), subject: "the manifest", reason });
        };
        let digest = &digest;
        let get = |source| async move { self.download_config(&source, digest).await }.boxed();
        self.with_mirror(image, Content::Blob, get).await
    }

    async fn download_config(&self, image: &ImageRef, digest: &Digest) -> Result<ImageConfig, PullError> {
        let ask =
            Ask { image, method: Method::GET, path: format!("/blobs/{digest}"), headers: HeaderMap::new() };
        let answer = self.send(&ask).await?;
        let url = http::shown(answer.url());
        let blob = self.small_body(image, answer, ("the config", limits::IMAGE_CONFIG_BYTES_MAX)).await?;
        if sha256(&blob) != digest.as_str() {
            return Err(PullError::DigestMismatch { url, wanted: digest.clone() });
        }
        Ok(config::read(image, &blob)?.config.unwrap_or_default())
    }

    /// A blob from byte `offset` on.
    pub(super) async fn blob(
        &self,
        image: &ImageRef,
        digest: &Digest,
        offset: u64,
    ) -> Result<Body, PullError> {
        let get = |source| async move { self.open_blob(&source, digest, offset).await }.boxed();
        self.with_mirror(image, Content::Blob, get).await
    }

    async fn open_blob(&self, image: &ImageRef, digest: &Digest, offset: u64) -> Result<Body, PullError> {
        let mut ask =
            Ask { image, method: Method::GET, path: format!("/blobs/{digest}"), headers: HeaderMap::new() };
        if offset > 0 {
            let range = format!("bytes={offset}-").parse();
            ask.headers.extend(range.ok().map(|range| (RANGE, range)));
        }
        let answer = self.send(&ask).await?;
        // A server that ignores the range sends all of it: what is here already is skipped.
        let skip = if answer.status() == StatusCode::PARTIAL_CONTENT { 0 } else { offset };
        let mut body = self.http.body(image, answer, skip);
        body.mirror = self.mirror_health.get(&image.registry).cloned();
        Ok(body)
    }

    fn url(&self, ask: &Ask<'_>, is_plain: bool) -> Result<Url, PullError> {
        let (scheme, repository) = (if is_plain { "http" } else { "https" }, repository(ask.image));
        let host = match canonical_registry(&ask.image.registry) {
            DEFAULT_REGISTRY => DOCKER_HOST,
            host => host,
        };
        address(&format!("{scheme}://{host}/v2/{repository}{}", ask.path))
    }

    fn is_plain(&self, registry: &str) -> bool {
        let may_be = is_loopback(registry) || self.settings.insecure.contains(registry);
        may_be && !self.with_tls().contains(registry)
    }

    fn with_tls(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.with_tls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a request with the image's name at its mirror, and falls back to the registry. Each gets only its own login.
    async fn with_mirror<'a, T>(
        &self,
        image: &ImageRef,
        content: Content,
        request: impl Fn(ImageRef) -> BoxFuture<'a, Result<T, PullError>>,
    ) -> Result<T, PullError> {
        let upstream = request(image.clone());
        if let Some(mirror) = self.settings.mirrors.get(canonical_registry(&image.registry))
            && let Some(health) = self.mirror_health.get(mirror.host())
        {
            let mirror = request(mirror.name_of(image, &repository(image)));
            return health.fetch(content, mirror, upstream).await;
        }
        upstream.await
    }

    /// Sends, answers a challenge once, and judges the status.
    async fn send(&self, ask: &Ask<'_>) -> Result<Response, PullError> {
        let key = (canonical_registry(&ask.image.registry).to_owned(), ask.image.repository.clone());
        let known = self.proofs.of(&key);
        let has_helper = self.settings.helpers.contains_key(&key.0);
        let mut login = known.login.clone();
        let mut answer = self.send_once(ask, known.proof.as_ref()).await?;
        if answer.status() == StatusCode::UNAUTHORIZED {
            if let Some(helper) = self.settings.helpers.get(&key.0) {
                login = helper::login(helper, &key.0, self.timings.pull_stalled_after).await?.or(login);
            }
            if let Some(proof) = self.prove(ask, &answer, login.as_ref()).await? {
                answer = self.send_once(ask, Some(&proof)).await?;
                if answer.status() != StatusCode::UNAUTHORIZED {
                    self.proofs.keep(key, &known, proof);
                }
            }
        }
        match answer.status().as_u16() {
            200..=299 => Ok(answer),
            404 => Err(PullError::NoSuchImage { image: ask.image.clone().into() }),
            429 => Err(rate_limited(ask, &answer, login.is_some() || has_helper)),
            code @ (401 | 403) => Err(unauthorized(ask, code, login.as_ref())),
            code => Err(PullError::Registry { url: http::shown(answer.url()), status: code }),
        }
    }

    /// Gets the credentials that answer the challenges of a refusal. `None` if this node has none that fit.
    async fn prove(
        &self,
        ask: &Ask<'_>,
        refusal: &Response,
        login: Option<&Login>,
    ) -> Result<Option<RegistryAuth>, PullError> {
        if !is_same_server(&self.url(ask, self.is_plain(&ask.image.registry))?, refusal.url()) {
            // The registry has sent us there, without a login for it.
            return Ok(None);
        }
        let challenges = || refusal.headers().get_all(WWW_AUTHENTICATE);
        if let Some(challenge) = Challenge::of(challenges()) {
            let url = address(&challenge.url(&repository(ask.image)))?;
            check_hop(refusal.url(), &url)?;
            return self.token(ask, url, login).await.map(|token| Some(RegistryAuth::Bearer(token)));
        }
        let wants_basic = challenge::wants_basic(challenges());
        Ok(login.filter(|_| wants_basic).cloned().map(RegistryAuth::Basic))
    }

    /// Sends a request. A registry that is expected to speak no TLS, and refuses plain HTTP, gets it over TLS: Go and
    /// nginx answer status 400 then, others end the connection.
    async fn send_once(&self, ask: &Ask<'_>, auth: Option<&RegistryAuth>) -> Result<Response, PullError> {
        let registry = &ask.image.registry;
        let request = |url| {
            let (image, method, headers) = (ask.image, ask.method.clone(), ask.headers.clone());
            Request { image, method, url, headers, auth }
        };
        let is_plain = self.is_plain(registry);
        let answer = self.http.send(request(self.url(ask, is_plain)?)).await;
        let refuses = match &answer {
            Ok(answer) => answer.status() == StatusCode::BAD_REQUEST,
            Err(PullError::Unreachable { source, .. }) => !source.is_connect(),
            Err(_) => false,
        };
        if !is_plain {
            if matches!(answer, Err(PullError::Unreachable { .. })) {
                // It may be another one by now.
                self.with_tls().remove(registry);
            }
            return answer;
        }
        if !refuses {
            return answer;
        }
        // A server that speaks no TLS may wait for more.
        let secure = self.http.send(request(self.url(ask, false)?));
        match tokio::time::timeout(self.timings.tls_probe_deadline, secure).await {
            Ok(secure @ (Ok(_) | Err(PullError::Certificate { .. }))) => {
                self.with_tls().insert(registry.clone());
                secure
            }
            Ok(Err(_)) | Err(_) => answer,
        }
    }

    /// Gets a token from the service at `url`, whose query says for what.
    async fn token(&self, ask: &Ask<'_>, url: Url, login: Option<&Login>) -> Result<String, PullError> {
        let (method, url, auth) = match login {
            Some(login) if login.is_identity_token() => {
                let (url, form) = challenge::refresh(url, &login.password);
                (Method::POST, url, Some(RegistryAuth::Form(form)))
            }
            login => (Method::GET, url, login.cloned().map(RegistryAuth::Basic)),
        };
        let (image, headers) = (ask.image, HeaderMap::new());
        let answer = self.http.send(Request { image, method, url, headers, auth: auth.as_ref() }).await?;
        match answer.status().as_u16() {
            200..=299 => {}
            429 => return Err(rate_limited(ask, &answer, login.is_some())),
            status @ 400..=499 if status != 408 => return Err(unauthorized(ask, status, login)),
            status => return Err(PullError::Registry { url: http::shown(answer.url()), status }),
        }
        let body = self.small_body(ask.image, answer, ("the token", TOKEN_BYTES_MAX)).await?;
        challenge::token(&body).map_err(|reason| PullError::Unusable {
            image: ask.image.clone().into(),
            subject: "the token",
            reason,
        })
    }

    /// A body that is read whole, at most as many bytes as `bound` says.
    async fn small_body(
        &self,
        image: &ImageRef,
        answer: Response,
        bound: (&'static str, u64),
    ) -> Result<Vec<u8>, PullError> {
        let (subject, most) = bound;
        let mut body = self.http.body(image, answer, 0);
        let mut whole = Vec::new();
        while let Some(part) = body.next().await? {
            whole.extend_from_slice(&part);
            if whole.len() as u64 > most {
                let reason = InvalidImage::TooLarge { most };
                return Err(PullError::Unusable { image: image.clone().into(), subject, reason });
            }
        }
        Ok(whole)
    }
}

/// Returns true if a host, which may have a port, is this machine.
fn is_loopback(host: &str) -> bool {
    let host = match host.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
        _ => host,
    };
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns true if requests to a registry go to the node that sends them, however its address is written.
pub fn is_of_node(registry: &str) -> bool {
    let Ok(url) = Url::parse(&format!("http://{registry}/")) else { return true };
    let host = url.host_str().unwrap_or_default().trim_end_matches('.');
    match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.to_canonical().is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

/// The image's path at its registry. Docker's has images without a folder in one named `library`.
fn repository(image: &ImageRef) -> Cow<'_, str> {
    let in_docker_hub = canonical_registry(&image.registry) == DEFAULT_REGISTRY;
    match in_docker_hub && !image.repository.contains('/') {
        true => format!("library/{}", image.repository).into(),
        false => image.repository.as_str().into(),
    }
}

fn address(text: &str) -> Result<Url, PullError> {
    text.parse().map_err(|_| PullError::NoAddress { text: text.to_owned() })
}

fn manifest_of<'a>(image: &'a ImageRef, method: Method, reference: &str) -> Ask<'a> {
    let accepted = reqwest::header::HeaderValue::from_static(manifest::ACCEPTED);
    Ask {
        image,
        method,
        path: format!("/manifests/{reference}"),
        headers: [(ACCEPT, accepted)].into_iter().collect(),
    }
}

fn rate_limited(ask: &Ask<'_>, answer: &Response, has_login: bool) -> PullError {
    let registry = canonical_registry(&ask.image.registry).to_owned();
    PullError::RateLimited { registry, has_login, retry_after: retry_after(answer.headers()) }
}

fn unauthorized(ask: &Ask<'_>, status: u16, login: Option<&Login>) -> PullError {
    let user = login.map(|login| login.user.clone());
    PullError::Unauthorized { image: ask.image.clone().into(), status, user }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_for_loopback_and_what_was_declared_insecure() {
        let insecure = ["reg.lan:5000".to_owned()].into();
        let settings = RegistrySettings { insecure, ..RegistrySettings::default() };
        let registry = Registry::new(settings, Arc::default());
        let table = [
            ("localhost/a", "http://localhost/v2/a/x"),
            ("localhost:5000/a", "http://localhost:5000/v2/a/x"),
            ("127.0.0.9:5000/a", "http://127.0.0.9:5000/v2/a/x"),
            ("[::1]:5000/a", "http://[::1]:5000/v2/a/x"),
            ("reg.lan:5000/a/b", "http://reg.lan:5000/v2/a/b/x"),
            ("reg.lan:5001/a", "https://reg.lan:5001/v2/a/x"),
            ("10.0.0.1:5000/a", "https://10.0.0.1:5000/v2/a/x"),
            ("127.0.0.1.example.com/a", "https://127.0.0.1.example.com/v2/a/x"),
            ("nginx", "https://registry-1.docker.io/v2/library/nginx/x"),
            ("index.docker.io/nginx", "https://registry-1.docker.io/v2/library/nginx/x"),
            ("registry-1.docker.io/bitnami/redis", "https://registry-1.docker.io/v2/bitnami/redis/x"),
        ];
        for (image, url) in table {
            let image: ImageRef = image.parse().unwrap();
            let ask =
                Ask { image: &image, method: Method::GET, path: "/x".into(), headers: HeaderMap::new() };
            let is_plain = registry.is_plain(&image.registry);
            assert_eq!(registry.url(&ask, is_plain).unwrap().as_str(), url);
        }
    }

    #[test]
    fn registry_of_the_node_is_known_in_every_spelling() {
        for (registry, is_own) in [
            ("localhost:5000", true),
            ("LOCALHOST", true),
            ("a.localhost.", true),
            ("127.0.0.1", true),
            ("127.1:80", true),
            ("2130706433", true),
            ("0.0.0.0:5000", true),
            ("[::1]:5000", true),
            ("[::ffff:127.0.0.1]", true),
            ("registry.example.com:5000", false),
            ("10.0.0.1:5000", false),
            ("localhost.example.com", false),
        ] {
            assert_eq!(is_of_node(registry), is_own, "{registry}");
        }
    }
}
