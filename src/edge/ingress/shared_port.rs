//! Forwards a plain HTTP request that no route has to the service that publishes port 80.
//!
//! The service sees it as on any published port: with its own headers, and from its client's address.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use mill_model::ingress::IngressPort;
use pingora_core::upstreams::peer::{HttpPeer, HttpUpstreamRequestPolicy};
use pingora_core::{ErrorType, OrErr as _};
use pingora_http::RequestHeader;

use super::attempts::Attempts;
use super::replicas::Replica;
use super::visitor::Visitor;
use super::workers::Worker;
use super::{Scheme, headers, passthrough};

/// A request for the published port.
pub(super) struct PortRequest {
    port: Arc<IngressPort>,
    client: SocketAddr,
    begun: Instant,
}

impl PortRequest {
    /// Returns `None` if the request is for the routes, or the port isn't published to its client.
    pub(super) fn of(worker: &Worker, request: &RequestHeader, visitor: &Visitor) -> Option<Box<Self>> {
        if visitor.scheme != Scheme::Http {
            return None;
        }
        let site = worker.site.load();
        let port = site.table.ports.get(&Scheme::Http.node_port())?;
        if headers::host(request).is_some_and(|host| passthrough::has_route(&site.table, &host)) {
            return None;
        }

        let client = passthrough::admitted_client(port, visitor)?;
        Some(Box::new(Self { port: Arc::clone(port), client, begun: Instant::now() }))
    }

    pub(super) async fn next_replica(
        &mut self,
        worker: &Worker,
        attempts: &mut Attempts,
    ) -> Option<Arc<Replica>> {
        match attempts.next(worker, &*self.port) {
            Some(replica) => Some(replica),
            None => attempts.hold(worker, &mut self.port, self.begun, worker.timings.request_hold).await,
        }
    }

    /// Makes the connection to the replica this client's own.
    pub(super) fn dedicate(&self, peer: &mut HttpPeer, worker: &Arc<Worker>, replica: &Replica) {
        let client = self.client;
        let address = replica.address;
        let worker = Arc::clone(worker);
        let mut hasher = DefaultHasher::new();
        client.hash(&mut hasher);

        peer.group_key = hasher.finish();
        peer.options.http_upstream_request_policy = HttpUpstreamRequestPolicy::preserve();
        peer.options.upstream_tcp_sock_tweak_hook = Some(Arc::new(move |socket| {
            worker
                .show_client(socket, client, address)
                .or_err(ErrorType::SocketError, "the client's address can't be passed on")
        }));
    }
}
