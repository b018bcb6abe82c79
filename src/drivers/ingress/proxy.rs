//! The way of a request: to a replica by way of pingora, or to an answer of the ingress.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderValue, Method, StatusCode, Version};
use mill_model::ingress::IngressPath;
use mill_model::limits::{INGRESS_CONNECT_ROUNDS, INGRESS_STREAMS_PER_CONNECTION_MAX};
use pingora_core::modules::http::HttpModules;
use pingora_core::protocols::TcpKeepalive;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_core::{Error, ErrorSource, ErrorType, Result, RetryType};
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::{FailToProxy, ProxyHttp, ProxyWarnLogContext, Session};
use tracing::warn;

use super::answers::{Answer, Refusal};
use super::origin::Origin;
use super::replicas::Lease;
use super::visitor::{OpenRequest, Visitor};
use super::workers::Worker;
use super::{Scheme, headers};
use crate::clock::{Clock as _, SystemClock};

/// Path at which ACME servers look for the answer to a challenge (RFC 8555 §8.3).
const CHALLENGE: &str = "/.well-known/acme-challenge/";

/// Closed connections that a request may meet before its replica counts as tried.
const REUSED_MAX: u32 = 8;

/// The sites of one thread, as pingora asks for them.
pub(super) struct Proxy(pub(super) Arc<Worker>);

/// A request on its way.
pub(super) struct Visit {
    /// The request's id.
    id: HeaderValue,
    request: Option<OpenRequest>,
    /// The origin that a trusted proxy names.
    behind: Option<Origin>,
    /// The route that the request takes. `None`: the ingress itself answers.
    path: Option<Arc<IngressPath>>,
    begun: Option<Instant>,
    lease: Option<Lease>,
    tried: Vec<SocketAddrV4>,
    /// Those of them that didn't answer an attempt to connect, and the rounds over such replicas so far.
    silent: Vec<SocketAddrV4>,
    rounds: u32,
    reused: u32,
    /// The reason why the last replica didn't answer.
    failure: Option<Refusal>,
    /// The ingress' answer to an ACME challenge, which a replica without a better one leaves to it.
    proof: Option<String>,
}

impl Visit {
    fn new(id: HeaderValue) -> Self {
        let (request, behind, path, begun, lease, tried, silent) = Default::default();
        Self {
            id,
            request,
            behind,
            path,
            begun,
            lease,
            tried,
            silent,
            rounds: 1,
            reused: 0,
            failure: None,
            proof: None,
        }
    }
}

impl Proxy {
    /// Finds the service for a request.
    fn find(
        &self,
        request: &RequestHeader,
        visitor: &Visitor,
        visit: &mut Visit,
    ) -> Result<Arc<IngressPath>, Answer> {
        let refusal = |refusal| Err(Answer::Refusal(refusal));
        let site = self.0.site.load();
        let Some(host) = headers::host(request) else { return refusal(Refusal::NoHost) };
        let path = request.uri.path();
        let found = site.table.find(&host, path);
        let token = path.strip_prefix(CHALLENGE).filter(|_| site.table.host(&host).is_some());
        if let Some((token, thumbprint)) = token.zip(site.table.acme_thumbprint.as_ref()) {
            let proof = format!("{token}.{thumbprint}");
            visit.proof = Some(proof.clone());
            return found.cloned().ok_or(Answer::Challenge(proof));
        }
        // Without a certificate that browsers trust, HTTPS would only frighten visitors away.
        let is_plain = visit.behind.as_ref().unwrap_or(&visitor.origin).scheme == Scheme::Http;
        // A visitor who came by TLS from a proxy would come again in the same way.
        let wants_https = visitor.scheme == Scheme::Http && found.is_none_or(|found| !found.https_off);
        if is_plain && wants_https && site.is_trusted(&host, SystemClock.now()) {
            let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
            return Err(Answer::ToHttps(format!("https://{host}{path}")));
        }
        match found {
            None => refusal(Refusal::NoRoute),
            Some(found) if !found.websocket && headers::wants_websocket(request) => {
                refusal(Refusal::NoWebSocket)
            }
            Some(found) => Ok(Arc::clone(found)),
        }
    }

    /// The address and options by which pingora connects to a replica.
    fn peer(&self, address: SocketAddrV4, h2c: bool, is_challenge: bool) -> HttpPeer {
        let timings = &self.0.timings;
        let mut peer = HttpPeer::new(address, false, String::new());
        let options = &mut peer.options;
        options.connection_timeout = Some(timings.replica_connect_deadline);
        options.read_timeout = is_challenge.then_some(timings.challenge_deadline);
        options.idle_timeout = Some(timings.replica_idle);
        options.tcp_keepalive = Some(TcpKeepalive {
            idle: timings.api_silence,
            interval: timings.api_keepalive,
            count: 3,
            // A busy program may let its visitors' uploads wait.
            user_timeout: Duration::ZERO,
        });
        if h2c {
            options.set_http_version(2, 2);
            options.max_h2_streams = INGRESS_STREAMS_PER_CONNECTION_MAX as usize;
            // No pings: gRPC's servers end connections that have many without data between them.
        }
        peer
    }

    fn count(&self, visit: &mut Visit, status: StatusCode) {
        if let Some((path, begun)) = visit.path.as_ref().zip(visit.begun.take()) {
            self.0.count(&path.service, status, begun.elapsed());
        }
    }

    fn log(&self, visit: &Visit, reason: &Refusal) {
        if let Some(path) = &visit.path
            && self.0.may_log()
        {
            warn!(service = %path.service, request_id = visit.id.to_str().unwrap_or_default(), %reason, "a request failed");
        }
    }
}

#[tonic::async_trait]
impl ProxyHttp for Proxy {
    type CTX = Visit;

    fn new_ctx(&self) -> Visit {
        Visit::new(self.0.request_id())
    }

    fn init_downstream_modules(&self, _: &mut HttpModules) {}

    async fn request_filter(&self, session: &mut Session, visit: &mut Visit) -> Result<bool> {
        let Some(visitor) = Visitor::of(session).cloned() else {
            return Error::e_explain(ErrorType::InternalError, "a connection without a visitor");
        };
        // The connection itself knows for how long its visitor may be silent.
        session.set_read_timeout(None);
        session.set_pipelining_enabled(true);
        let is_uploading = !session.is_body_done();
        if visitor.is_proxy {
            visit.behind =
                Some(visitor.origin.behind(&session.req_header().headers, &self.0.site.load().table));
        }
        visit.request = OpenRequest::new(&visitor, visit.behind.as_ref(), is_uploading);
        let found = match visit.request {
            Some(_) => self.find(session.req_header(), &visitor, visit),
            None => {
                session.set_keepalive(None);
                Err(Answer::Refusal(Refusal::Busy))
            }
        };
        let path = match found {
            Ok(path) => path,
            Err(answer) => return answer.send(session, &visit.id).await.map(|()| true),
        };
        if let Some(request) = visit.request.as_mut().filter(|_| path.h2c) {
            // Either side of a gRPC stream may be silent for as long as it likes.
            request.end_upload();
        } else if session.is_http2() {
            // The connection can't tell when one stream of it takes nothing.
            session.set_write_timeout(Some(self.0.timings.api_stalled_after));
        }
        visit.path = Some(path);
        visit.begun = Some(Instant::now());
        if is_uploading && headers::waits_to_continue(session.req_header()) {
            let kept = session.get_keepalive();
            session.write_continue_response().await.map_err(|error| error.into_down())?;
            session.set_keepalive(kept);
        }
        Ok(false)
    }

    async fn upstream_peer(&self, _: &mut Session, visit: &mut Visit) -> Result<Box<HttpPeer>> {
        let Some(path) = &visit.path else {
            return Error::e_explain(ErrorType::InternalError, "a request without a service");
        };
        let mut replica = self.0.replicas.choose(&path.replicas, &visit.tried);
        if replica.is_none() && visit.rounds < INGRESS_CONNECT_ROUNDS && visit.proof.is_none() {
            visit.rounds += 1;
            let silent = std::mem::take(&mut visit.silent);
            visit.tried.retain(|tried| !silent.contains(tried));
            replica = self.0.replicas.choose(&path.replicas, &visit.tried);
        }
        let Some(replica) = replica else {
            visit.failure.get_or_insert(Refusal::NoReplica);
            return Error::e_explain(ErrorType::ConnectNoRoute, "no replica is left");
        };
        let peer = self.peer(replica.address, path.h2c, visit.proof.is_some());
        visit.lease = Some(Lease::new(replica));
        Ok(Box::new(peer))
    }

    /// No request has reached the replica, so another one may answer it.
    fn fail_to_connect(
        &self,
        _: &mut Session,
        _: &HttpPeer,
        visit: &mut Visit,
        mut error: Box<Error>,
    ) -> Box<Error> {
        if let Some(lease) = visit.lease.take() {
            lease.replica.avoid(self.0.timings.replica_avoided);
            visit.tried.push(lease.replica.address);
            visit
                .silent
                .extend((*error.etype() == ErrorType::ConnectTimedout).then_some(lease.replica.address));
        }
        visit.failure.get_or_insert(Refusal::Unreachable);
        error.set_retry(true);
        error
    }

    /// A request that changes nothing and has no body is repeated (RFC 9110 §9.2.2), and one that the replica says it hasn't begun.
    fn error_while_proxy(
        &self,
        _: &HttpPeer,
        session: &mut Session,
        mut error: Box<Error>,
        visit: &mut Visit,
        is_reused: bool,
    ) -> Box<Error> {
        // The ingress has an answer to a challenge itself.
        if *error.esource() != ErrorSource::Upstream || visit.proof.is_some() {
            error.set_retry(false);
            return error;
        }
        // Several unused connections may have been closed since.
        visit.reused += u32::from(is_reused);
        if let Some(lease) = visit.lease.take()
            && (!is_reused || visit.reused > REUSED_MAX)
        {
            visit.tried.push(lease.replica.address);
        }
        visit.failure = Some(Refusal::BrokenOff(error.to_string()));
        let is_safe = matches!(session.req_header().method, Method::GET | Method::HEAD | Method::OPTIONS);
        let has_begun =
            session.response_written().is_some_and(|response| !response.status.is_informational());
        let is_unbegun = error.retry == RetryType::Decided(true) && !session.retry_buffer_truncated();
        error.set_retry(!has_begun && (is_unbegun || is_safe && session.is_body_empty()));
        error
    }

    async fn upstream_request_filter(
        &self,
        session: &mut Session,
        request: &mut RequestHeader,
        visit: &mut Visit,
    ) -> Result<()> {
        let Some(visitor) = Visitor::of(session) else { return Ok(()) };
        let origin = visit.behind.as_ref().unwrap_or(&visitor.origin);
        headers::for_replica(request, session.req_header(), origin, visitor.is_proxy, &visit.id)
    }

    async fn request_body_filter(
        &self,
        _: &mut Session,
        _: &mut Option<Bytes>,
        is_end: bool,
        visit: &mut Visit,
    ) -> Result<()> {
        if let Some(request) = visit.request.as_mut().filter(|_| is_end) {
            request.end_upload();
        }
        Ok(())
    }

    async fn response_filter(
        &self,
        session: &mut Session,
        response: &mut ResponseHeader,
        visit: &mut Visit,
    ) -> Result<()> {
        let is_switch = response.status == StatusCode::SWITCHING_PROTOCOLS;
        if response.status.is_informational() && !is_switch {
            return Ok(());
        }
        if visit.proof.as_ref().is_some_and(|proof| !answers_challenge(response, proof)) {
            return Error::e_explain(
                ErrorType::HTTPStatus(404),
                "the replica knows no answer to the challenge",
            );
        }
        if let Some(lease) =
            visit.lease.as_mut().filter(|_| is_switch || headers::is_event_stream(&response.headers))
        {
            lease.mark_as_stream();
        }
        self.count(visit, response.status);
        // An earlier attempt's failure has nothing to do with what happens from here on.
        visit.failure = None;
        if session.req_header().version == Version::HTTP_10 {
            // It knows no parts. The end of the connection is the end of the body.
            response.remove_header(&TRANSFER_ENCODING);
            session.set_keepalive(None);
        }
        headers::for_visitor(response, &visit.id)
    }

    async fn fail_to_proxy(&self, session: &mut Session, error: &Error, visit: &mut Visit) -> FailToProxy {
        visit.lease = None;
        let has_begun =
            session.response_written().is_some_and(|response| !response.status.is_informational());
        let refusal = match (visit.failure.take(), error.esource()) {
            (Some(failure), _) => failure,
            (None, ErrorSource::Downstream) => Refusal::Malformed(error.to_string()),
            (None, _) => Refusal::BrokenOff(error.to_string()),
        };
        let has_left =
            *error.esource() == ErrorSource::Downstream && *error.etype() != ErrorType::InvalidHTTPHeader;
        if has_left {
            return FailToProxy { error_code: 0, can_reuse_downstream: false };
        }
        let (status, answer) = match visit.proof.take().filter(|_| !has_begun) {
            Some(proof) => (StatusCode::OK, Answer::Challenge(proof)),
            None => {
                self.log(visit, &refusal);
                (refusal.status(), Answer::Refusal(refusal))
            }
        };
        self.count(visit, status);
        if !has_begun {
            // Pingora closes the connection after a failure.
            session.set_keepalive(None);
            // The visitor may have left meanwhile.
            let _ = answer.send(session, &visit.id).await;
        }
        FailToProxy { error_code: status.as_u16(), can_reuse_downstream: false }
    }

    /// Failed requests are logged by `fail_to_proxy`, and not more of them than a disk takes.
    fn suppress_error_log(&self, _: &Session, _: &Visit, _: &Error) -> bool {
        true
    }

    fn suppress_proxy_warn_log(&self, _: &Session, _: &Visit, _: &Error, _: ProxyWarnLogContext) -> bool {
        true
    }
}

/// Returns true if a response is a program's own answer to an ACME challenge. The status doesn't tell, since single-page
/// applications answer every path with 200. The length does: the answers of all accounts are as long as `proof`, apart from a
/// line ending.
fn answers_challenge(response: &ResponseHeader, proof: &str) -> bool {
    let length = response.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let expected = proof.len()..=proof.len() + "\r\n".len();
    response.status == StatusCode::OK && length.is_some_and(|length: usize| expected.contains(&length))
}
