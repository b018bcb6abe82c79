//! Sends requests to registries, to their token services, and to where these redirect.
//!
//! Redirects are followed here and not by the HTTP client, so that an error names the address that failed. A login goes
//! only to the server that it was meant for. What began with TLS never goes on without it.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mill_drivers_pki::trust::machine_tls;
use mill_model::ImageRef;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Client, Method, Response, Url};
use rustls::CertificateError;

use super::credentials::RegistryAuth;
use super::fallback::MirrorHealth;
use super::is_loopback;
use crate::images::error::{PullError, RedirectProblem};

/// Hops to where a blob really is. Registries use one.
const REDIRECTS_MAX: usize = 5;

/// A request to one address, for an image.
pub(super) struct Request<'a> {
    pub(super) image: &'a ImageRef,
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) auth: Option<&'a RegistryAuth>,
}

/// HTTP clients of a node. Both trust what the machine trusts.
#[derive(Debug)]
pub(super) struct Http {
    stalled_after: Duration,
    /// Uses no proxy.
    direct: OnceLock<Client>,
    /// Uses the proxy of the environment, if there is one.
    proxied: OnceLock<Client>,
}

impl Http {
    pub(super) fn new(stalled_after: Duration) -> Self {
        Self { stalled_after, direct: OnceLock::new(), proxied: OnceLock::new() }
    }

    /// Sends a request and follows its redirects. Any other status is an answer.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<Response, PullError> {
        let mut url = request.url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let sent = self.client(&url)?.request(request.method.clone(), url.clone());
            let sent = sent.headers(request.headers.clone());
            let sent = match request.auth.filter(|_| is_same_server(&request.url, &url)) {
                Some(auth) => auth.on(sent),
                None => sent,
            };
            let answer = match tokio::time::timeout(self.stalled_after, sent.send()).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(error)) => return Err(failed(request.image, &url, error)),
                Err(_) => return Err(stalled(request.image, &url, self.stalled_after)),
            };
            let Some(next) = redirect(&answer) else { return Ok(answer) };
            check_hop(&url, &next)?;
            url = next;
        }
        Err(PullError::Redirect { url: shown(&url), problem: RedirectProblem::TooMany })
    }

    /// The answer's bytes as they come, without the first `skip`.
    pub(super) fn body(&self, image: &ImageRef, answer: Response, skip: u64) -> Body {
        Body { answer, skip, image: image.clone(), stalled_after: self.stalled_after, mirror: None }
    }

    fn client(&self, url: &Url) -> Result<Client, PullError> {
        // A proxy is a way to the outside. This machine, and registries without TLS, are inside.
        let is_direct = url.scheme() == "http" || url.host_str().is_some_and(is_loopback);
        let cell = if is_direct { &self.direct } else { &self.proxied };
        if let Some(client) = cell.get() {
            return Ok(client.clone());
        }
        let builder = Client::builder()
            .user_agent(concat!("mill/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(self.stalled_after)
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(machine_tls());
        let builder = if is_direct { builder.no_proxy() } else { builder };
        let client = builder.build().map_err(|error| PullError::Tls { source: Arc::new(error) })?;
        Ok(cell.get_or_init(|| client).clone())
    }
}

/// Returns true if what may be shown at one address may be shown at the other: it is the same server, with TLS at least if
/// the first one has it.
pub(super) fn is_same_server(from: &Url, to: &Url) -> bool {
    let ports = |url: &Url| (url.scheme().to_owned(), url.port());
    let gains_tls = (ports(from), ports(to)) == (("http".to_owned(), None), ("https".to_owned(), None));
    from.origin() == to.origin() || gains_tls && from.host() == to.host()
}

/// Checks that the way from one address to the next doesn't leave TLS.
pub(super) fn check_hop(from: &Url, to: &Url) -> Result<(), PullError> {
    match from.scheme() == "https" && to.scheme() != "https" {
        true => {
            let problem = RedirectProblem::Unencrypted { to: shown(to) };
            Err(PullError::Redirect { url: shown(from), problem })
        }
        false => Ok(()),
    }
}

/// Returns the address where the answer says that the resource is.
fn redirect(answer: &Response) -> Option<Url> {
    let location = answer.headers().get(LOCATION).filter(|_| answer.status().is_redirection())?;
    answer.url().join(location.to_str().ok()?).ok()
}

/// An address for people: without what follows the path, which may be a signature that opens the resource.
pub(super) fn shown(url: &Url) -> String {
    let mut url = url.clone();
    url.set_query(None);
    url.set_fragment(None);
    url.into()
}

fn failed(image: &ImageRef, url: &Url, error: reqwest::Error) -> PullError {
    let url = shown(url);
    if let Some(problem) = refused_certificate(&error) {
        return PullError::Certificate { url, problem: problem.clone() };
    }
    // The error's own text would repeat the address.
    let source = Arc::new(error.without_url());
    PullError::Unreachable { image: image.clone().into(), url, source }
}

/// Finds the reason why a server's certificate wasn't accepted, if it was that.
fn refused_certificate(error: &reqwest::Error) -> Option<&CertificateError> {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(cause) = next {
        if let Some(rustls::Error::InvalidCertificate(problem)) = cause.downcast_ref() {
            return Some(problem);
        }
        next = match cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            // Its own `source` would skip it.
            Some(inner) => Some(inner),
            None => cause.source(),
        };
    }
    None
}

fn stalled(image: &ImageRef, url: &Url, after: Duration) -> PullError {
    PullError::Stalled { image: image.clone().into(), url: shown(url), seconds: after.as_secs() }
}

/// An answer's bytes as they come.
#[derive(Debug)]
pub(in crate::images) struct Body {
    answer: Response,
    skip: u64,
    image: ImageRef,
    stalled_after: Duration,
    /// The mirror that sends the bytes. It is demoted if they stop, so that the download resumes at the upstream.
    pub(super) mirror: Option<MirrorHealth>,
}

impl Body {
    /// Address that the bytes come from.
    pub(in crate::images) fn url(&self) -> String {
        shown(self.answer.url())
    }

    fn broken(&self, error: reqwest::Error) -> PullError {
        let image = self.image.clone().into();
        PullError::BrokenOff { image, url: self.url(), source: Arc::new(error.without_url()) }
    }

    /// The next bytes, `None` at the end.
    pub(in crate::images) async fn next(&mut self) -> Result<Option<Bytes>, PullError> {
        self.read().await.inspect_err(|_| self.mirror.iter().for_each(MirrorHealth::demote))
    }

    async fn read(&mut self) -> Result<Option<Bytes>, PullError> {
        loop {
            let chunk = tokio::time::timeout(self.stalled_after, self.answer.chunk()).await;
            let chunk = chunk.map_err(|_| stalled(&self.image, self.answer.url(), self.stalled_after))?;
            let Some(mut chunk) = chunk.map_err(|error| self.broken(error))? else {
                return Ok(None);
            };
            let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(chunk.len());
            self.skip -= skipped as u64;
            let rest = chunk.split_off(skipped);
            if !rest.is_empty() {
                return Ok(Some(rest));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_stays_with_its_server_which_may_gain_tls() {
        let table = [
            ("http://r.lan/v2/", "http://r.lan/v3/", true),
            ("http://r.lan/v2/", "https://r.lan/v2/", true),
            ("https://r.lan/v2/", "http://r.lan/v2/", false),
            ("http://r.lan:5000/", "https://r.lan/", false),
            ("http://r.lan:5000/", "https://r.lan:5000/", false),
            ("https://r.lan/", "https://cdn.lan/", false),
        ];
        for (from, to, same) in table {
            assert_eq!(is_same_server(&from.parse().unwrap(), &to.parse().unwrap()), same, "{from} to {to}");
        }
    }
}
