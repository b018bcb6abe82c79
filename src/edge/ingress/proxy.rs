//! The way of a request: to a replica by way of pingora, or to an answer of the ingress.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::{Method, StatusCode, Version};
use mill_model::limits::{INGRESS_STREAMS_PER_CONNECTION_MAX, SEEN_CHARS_MAX};
use mill_model::text::cut;
use pingora_core::modules::http::HttpModules;
use pingora_core::protocols::TcpKeepalive;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_core::{Error, ErrorSource, ErrorType, OrErr as _, Result, RetryType};
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::{FailToProxy, ProxyHttp, ProxyWarnLogContext, Session};
use tracing::{info, warn};

use super::answers::{Answer, Refusal};
use super::compression::Compression;
use super::replicas::{Lease, Replica};
use super::traces::{SpanContext, TRACEPARENT, TRACESTATE};
use super::visit::Visit;
use super::visitor::{OpenRequest, Visitor};
use super::workers::Worker;
use super::{forward_auth, gate, headers, rules};

/// Closed connections that a request may meet before its replica counts as tried.
const REUSED_MAX: u32 = 8;

/// Time after which a client that leaves without an answer counts against the replica. Browsers cancel many requests earlier.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// The sites of one thread, as pingora asks for them.
pub(super) struct Proxy(pub(super) Arc<Worker>);

impl Proxy {
    /// The address and options by which pingora connects to a replica.
    fn peer(&self, address: SocketAddrV4, h2c: bool, timeout: Option<Duration>) -> HttpPeer {
        let timings = &self.0.timings;
        let mut peer = HttpPeer::new(address, false, String::new());
        let options = &mut peer.options;
        options.connection_timeout = Some(timings.replica_connect_deadline);
        options.read_timeout = timeout;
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

    /// Chooses a replica of the service that publishes port 80.
    async fn port_peer(&self, visit: &mut Visit) -> Option<Box<HttpPeer>> {
        let request = visit.port.as_mut()?;
        let replica = request.next_replica(&self.0, &mut visit.attempts).await?;
        let mut peer = self.peer(replica.address, false, None);
        request.dedicate(&mut peer, &self.0, &replica);
        visit.lease = Some(Lease::new(replica));
        Some(Box::new(peer))
    }

    /// Waits until the service of a request has a replica to try.
    async fn hold(&self, request: &RequestHeader, visit: &mut Visit) -> Option<Arc<Replica>> {
        let path = visit.path.as_mut()?;
        let limit = self.0.timings.request_hold.min(path.route.rules.timeout.unwrap_or(Duration::MAX));
        let replica = visit.attempts.hold(&self.0, path, visit.begun?, limit).await?;
        gate::still_takes(&self.0.site.load(), request, path).then_some(replica)
    }

    /// The longest silence of the replica that has a request.
    fn timeout(&self, request: &RequestHeader, visit: &Visit) -> Option<Duration> {
        if visit.proof.is_some() {
            return Some(self.0.timings.challenge_deadline);
        }
        visit
            .rules()?
            .timeout
            .filter(|_| !headers::wants_websocket(request) && !headers::wants_events(request))
    }

    /// Sends an answer of the ingress.
    async fn answer(&self, session: &mut Session, visit: &mut Visit, answer: &Answer) -> Result<()> {
        let (mut header, body) = answer.response(session.req_header(), &visit.id)?;
        self.count(visit, header.status);
        if let Some((path, visitor)) = visit.path.as_ref().zip(Visitor::of(session)) {
            rules::for_visitor(&path.route, &mut header, visit.origin(visitor).scheme)?;
        }
        session.write_response_header(Box::new(header), body.is_none()).await?;
        match body {
            Some(body) => session.write_response_body(Some(body), true).await,
            None => Ok(()),
        }
    }

    /// Applies the rules of the route to a replica's response.
    fn apply_rules(&self, session: &Session, response: &mut ResponseHeader, visit: &mut Visit) -> Result<()> {
        let Some((path, visitor)) = visit.path.as_ref().zip(Visitor::of(session)) else { return Ok(()) };
        let (route, request, scheme) = (&path.route, session.req_header(), visit.origin(visitor).scheme);
        rules::for_visitor(route, response, scheme)?;
        if let Some(approval) = &visit.approval {
            approval.add_cookies(response)?;
        }
        let replica = visit.lease.as_ref().filter(|_| route.rules.sticky).map(|lease| lease.replica.address);
        if let Some(replica) =
            replica.filter(|replica| rules::sticky_replica(path, request) != Some(*replica))
        {
            rules::stick(route, response, replica, scheme)?;
        }
        if route.rules.compress {
            visit.compression = Compression::begin(request, response, &self.0.compressions)?;
        }
        Ok(())
    }

    fn count(&self, visit: &mut Visit, status: StatusCode) {
        self.0.count_replica(visit, status);
        if let Some((path, begun)) = visit.path.as_ref().zip(visit.begun)
            && !std::mem::replace(&mut visit.is_counted, true)
        {
            self.0.count(path, status, begun);
        }
    }

    fn log(&self, visit: &Visit, reason: &Refusal) {
        if let Some(path) = &visit.path
            && self.0.failure_log.take().is_some()
        {
            warn!(service = %path.service, request_id = visit.id_text(), %reason, "a request failed");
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
            return Error::e_explain(ErrorType::InternalError, "a connection without client information");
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
        let traced = self.0.site.load().table.traced_per_million;
        visit.span = SpanContext::of(&session.req_header().headers, traced, || self.0.random());
        let mut admitted = match visit.request {
            Some(_) => gate::admit(&self.0, session.req_header(), &visitor, visit),
            None => Err(Refusal::Busy.into()),
        };
        if admitted.is_ok()
            && let Some(rule) = visit.rules().and_then(|rules| rules.forward_auth.as_ref())
        {
            let checked =
                Box::pin(forward_auth::check(&self.0, session.req_header(), &visitor, visit, rule)).await;
            admitted = checked.map(|approval| visit.approval = Some(approval));
        }
        if let Err(answer) = admitted {
            if let Answer::Refusal(reason @ Refusal::NoAuthService) = &answer {
                self.log(visit, reason);
            }
            if matches!(answer, Answer::Refusal(Refusal::Busy | Refusal::TooLarge)) {
                session.set_keepalive(None);
            }
            return self.answer(session, visit, &answer).await.map(|()| true);
        }
        let is_h2c = visit.path.as_ref().is_some_and(|path| path.route.h2c);
        if let Some(request) = visit.request.as_mut().filter(|_| is_h2c) {
            // Either side of a gRPC stream may be silent for as long as it likes.
            request.end_upload();
        } else if session.is_http2() {
            // The connection can't tell when one stream of it takes nothing.
            session.set_write_timeout(Some(self.0.timings.api_stalled_after));
        }
        if is_uploading && headers::waits_to_continue(session.req_header()) {
            let kept = session.get_keepalive();
            session.write_continue_response().await.map_err(|error| error.into_down())?;
            session.set_keepalive(kept);
        }
        Ok(false)
    }

    async fn upstream_peer(&self, session: &mut Session, visit: &mut Visit) -> Result<Box<HttpPeer>> {
        let Some(path) = &visit.path else {
            return Box::pin(self.port_peer(visit)).await.ok_or_else(|| {
                visit.failure.get_or_insert(Refusal::NoReplica);
                Error::explain(ErrorType::ConnectNoRoute, "no replica is left")
            });
        };
        let sticky =
            path.route.rules.sticky.then(|| rules::sticky_replica(path, session.req_header())).flatten();
        let sticky =
            sticky.and_then(|replica| self.0.replicas.choose(&[replica].into(), visit.attempts.tried()));
        let mut replica = sticky.or_else(|| visit.attempts.next(&self.0, &**path));
        if replica.is_none() && visit.proof.is_none() {
            replica = Box::pin(self.hold(session.req_header(), visit)).await;
        }
        let Some((replica, path)) = replica.zip(visit.path.as_ref()) else {
            visit.failure.get_or_insert(Refusal::NoReplica);
            return Error::e_explain(ErrorType::ConnectNoRoute, "no replica is left");
        };
        let peer = self.peer(replica.address, path.route.h2c, self.timeout(session.req_header(), visit));
        // A body that is sent again is counted again.
        visit.uploaded = 0;
        visit.uncounted = Some(replica.address);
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
            visit.attempts.failed_to_connect(lease.replica.address);
        }
        self.0.count_replica(visit, StatusCode::BAD_GATEWAY);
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
        if *error.etype() == ErrorType::ReadTimedout {
            visit.failure = Some(Refusal::Timeout);
            error.set_retry(false);
            return error;
        }
        if !is_reused {
            self.0.count_replica(visit, StatusCode::BAD_GATEWAY);
        }
        // Several unused connections may have been closed since.
        visit.reused += u32::from(is_reused);
        if let Some(lease) = visit.lease.take()
            && (!is_reused || visit.reused > REUSED_MAX)
        {
            visit.attempts.failed_to_respond(lease.replica.address);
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
        if visit.port.is_some() {
            // The ingress has answered it.
            request.remove_header(&EXPECT);
            return Ok(());
        }
        let Some(visitor) = Visitor::of(session) else { return Ok(()) };
        headers::for_replica(
            request,
            session.req_header(),
            visit.origin(visitor),
            visitor.is_proxy,
            &visit.id,
        )?;
        if let Some(path) = &visit.path {
            self.0.site.load().identity_headers.remove_from(request, &path.service);
        }
        if let Some((approval, rule)) =
            visit.approval.as_ref().zip(visit.rules().and_then(|it| it.forward_auth.as_ref()))
        {
            approval.add_identity(rule, request)?;
        }
        if let Some(span) = visit.span {
            request.insert_header(TRACEPARENT, span.header())?;
            if span.parent.is_none() {
                request.remove_header(&TRACESTATE);
            }
        }
        visit
            .path
            .as_ref()
            .map_or(Ok(()), |path| rules::for_replica(&path.route, request, visit.user.as_deref()))
    }

    async fn request_body_filter(
        &self,
        session: &mut Session,
        body: &mut Option<Bytes>,
        is_end: bool,
        visit: &mut Visit,
    ) -> Result<()> {
        let length = body.as_ref().map_or(0, |body| body.len() as u64);
        visit.request.iter().for_each(|request| request.count_forwarded(length));
        // The messages of a WebSocket come this way, too.
        if let Some(most) = visit.rules().and_then(|rules| rules.max_body).filter(|_| !session.was_upgraded())
        {
            visit.uploaded += length;
            if visit.uploaded > most.0 {
                visit.failure = Some(Refusal::TooLarge);
                return Error::e_explain(ErrorType::HTTPStatus(413), "the body is too large");
            }
        }
        if is_end && length == 0 {
            // Pingora would send an empty part as the last chunk, and then another last chunk.
            *body = None;
        }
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
                "the replica has no response to the challenge",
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
        if visit.port.is_none() {
            headers::for_visitor(response, &visit.id)?;
        }
        self.apply_rules(session, response, visit)?;
        if session.req_header().version == Version::HTTP_10 {
            // It knows no parts. The end of the connection is the end of the body.
            response.remove_header(&TRANSFER_ENCODING);
            session.set_keepalive(None);
        }
        Ok(())
    }

    fn response_body_filter(
        &self,
        session: &mut Session,
        body: &mut Option<Bytes>,
        is_end: bool,
        visit: &mut Visit,
    ) -> Result<Option<Duration>> {
        if session.get_write_timeout().is_some() {
            let sent = session.body_bytes_sent() as u64;
            let limit = Visitor::of(session).map(|visitor| visitor.stream_patience(&self.0.timings, sent));
            session.set_write_timeout(limit);
        }
        if let Some(compression) = &mut visit.compression {
            let part = compression.compress(body.as_deref().unwrap_or_default(), is_end);
            let part = part.or_err(ErrorType::InternalError, "a response can't be compressed")?;
            // An empty part would end a body that is sent in chunks.
            *body = (!part.is_empty()).then_some(part);
        }
        Ok(None)
    }

    async fn logging(&self, session: &mut Session, _: Option<&Error>, visit: &mut Visit) {
        // Otherwise a version whose requests hang would pass its canary test.
        if visit.uncounted.is_some() && visit.begun.is_some_and(|begun| begun.elapsed() >= ABANDONED_AFTER) {
            self.0.count_replica(visit, StatusCode::GATEWAY_TIMEOUT);
        }
        visit.span_of(session).into_iter().for_each(|span| self.0.spans.add(span));
        let Some(path) = visit.path.as_ref().filter(|path| path.route.rules.access_log) else { return };
        let Some(left_out) = self.0.access_log.take() else { return };
        let request = session.req_header();
        info!(
            target: "mill::access",
            request_id = visit.id_text(),
            client = Visitor::of(session).map(|visitor| display(visit.origin(visitor).address)),
            user = visit.user,
            method = request.method.as_str(),
            host = headers::host(request),
            path = cut(request.uri.path().to_owned(), SEEN_CHARS_MAX),
            status = session.response_written().map(|response| response.status.as_u16()),
            bytes = session.body_bytes_sent(),
            ms = visit.begun.map(|begun| begun.elapsed().as_millis()),
            service = %path.service,
            left_out = (left_out > 0).then_some(left_out),
            "request"
        );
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
            Some(proof) => (StatusCode::OK, Answer::Text(proof)),
            None => {
                self.log(visit, &refusal);
                (refusal.status(), Answer::Refusal(refusal))
            }
        };
        if !has_begun {
            // Pingora closes the connection after a failure.
            session.set_keepalive(None);
            // The visitor may have left meanwhile.
            let _ = self.answer(session, visit, &answer).await;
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
