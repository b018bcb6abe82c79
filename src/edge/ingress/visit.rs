//! The state of a request on its way through the ingress.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use http::HeaderValue;
use mill_model::ingress::IngressPath;
use mill_model::limits::SEEN_CHARS_MAX;
use mill_model::route::RouteRules;
use mill_model::text::cut;
use mill_model::traffic::RequestSpan;
use pingora_proxy::Session;

use super::answers::Refusal;
use super::attempts::Attempts;
use super::compression::Compression;
use super::forward_auth::AuthResponse;
use super::headers;
use super::origin::Origin;
use super::replicas::Lease;
use super::shared_port::PortRequest;
use super::traces::SpanContext;
use super::visitor::{OpenRequest, Visitor};

/// A request on its way.
pub(super) struct Visit {
    /// The request's id.
    pub(super) id: HeaderValue,
    pub(super) request: Option<OpenRequest>,
    /// The origin that a trusted proxy names.
    pub(super) behind: Option<Origin>,
    /// The route that the request takes, and the time at which it was found. `None`: it has none.
    pub(super) path: Option<Arc<IngressPath>>,
    pub(super) begun: Option<Instant>,
    /// Set instead of `path` for a request to the service that publishes port 80.
    pub(super) port: Option<Box<PortRequest>>,
    pub(super) is_counted: bool,
    /// The replica whose part in the request is still to be counted.
    pub(super) uncounted: Option<SocketAddrV4>,
    /// `None`: the request isn't traced.
    pub(super) span: Option<SpanContext>,
    /// The name by which the visitor has logged in.
    pub(super) user: Option<String>,
    /// The response by which the service of `forward-auth` has let the request pass.
    pub(super) approval: Option<Box<AuthResponse>>,
    /// Bytes of the request's body so far.
    pub(super) uploaded: u64,
    pub(super) lease: Option<Lease>,
    pub(super) attempts: Attempts,
    pub(super) reused: u32,
    /// The reason why the last replica didn't answer.
    pub(super) failure: Option<Refusal>,
    /// The ingress' answer to an ACME challenge, which a replica without a better one leaves to it.
    pub(super) proof: Option<String>,
    pub(super) compression: Option<Box<Compression>>,
}

impl Visit {
    pub(super) fn new(id: HeaderValue) -> Self {
        Self {
            id,
            request: None,
            behind: None,
            path: None,
            begun: None,
            port: None,
            is_counted: false,
            uncounted: None,
            span: None,
            user: None,
            approval: None,
            uploaded: 0,
            lease: None,
            attempts: Attempts::default(),
            reused: 0,
            failure: None,
            proof: None,
            compression: None,
        }
    }

    pub(super) fn enter(&mut self, path: &Arc<IngressPath>) {
        self.path = Some(Arc::clone(path));
        self.begun = Some(Instant::now());
    }

    /// The visitor, or the one that a trusted proxy names.
    pub(super) fn origin<'a>(&'a self, visitor: &'a Visitor) -> &'a Origin {
        self.behind.as_ref().unwrap_or(&visitor.origin)
    }

    pub(super) fn rules(&self) -> Option<&RouteRules> {
        self.path.as_ref().map(|path| &path.route.rules)
    }

    /// The span of a traced request that has ended.
    pub(super) fn span_of(&self, session: &Session) -> Option<RequestSpan> {
        let (context, path, request) = (self.span?, self.path.as_ref()?, session.req_header());
        let (origin, now) = (self.origin(Visitor::of(session)?), UNIX_EPOCH.elapsed().ok()?);
        Some(RequestSpan {
            trace: context.trace.to_be_bytes(),
            id: context.id.to_be_bytes(),
            parent: context.parent.map(u64::to_be_bytes),
            times: (now.saturating_sub(self.begun?.elapsed()), now),
            service: path.service.clone(),
            route: path.route.path.clone(),
            method: cut(request.method.to_string(), SEEN_CHARS_MAX),
            scheme: origin.scheme.as_str().to_owned(),
            host: cut(headers::host(request).unwrap_or_default(), SEEN_CHARS_MAX),
            path: cut(request.uri.path().to_owned(), SEEN_CHARS_MAX),
            client: origin.address,
            status: session.response_written().map(|response| response.status.as_u16()),
            request_id: self.id_text().to_owned(),
        })
    }

    pub(super) fn id_text(&self) -> &str {
        self.id.to_str().unwrap_or_default()
    }
}
