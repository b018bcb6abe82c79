//! The way of a request: to the table or to other name servers, and back to its client.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Edns, Header, HeaderCounts, MessageType, Metadata, ResponseCode};
use hickory_server::net::runtime::Time;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponseBuilder;
use metrics::counter;

use super::Tables;
use super::answer::{self, PAYLOAD_MAX, Reply};
use super::forward::Forwarder;

/// Answers requests. Clones are the same one.
#[derive(Clone)]
pub(super) struct Handler {
    /// The machine's address.
    own: IpAddr,
    tables: Tables,
    forwarder: Arc<Forwarder>,
}

impl Handler {
    pub(super) fn new(own: IpAddr, tables: Tables, forwarder: Forwarder) -> Self {
        Self { own, tables, forwarder: Arc::new(forwarder) }
    }

    /// Returns true if a client runs on this machine. Without a mesh its address may be a public one, and a name server that
    /// forwards requests of strangers can be used in attacks (RFC 5358).
    pub(super) fn serves(&self, client: SocketAddr) -> bool {
        let is_container = |address| self.tables.borrow().clients.contains_key(&address);
        client.ip() == self.own
            || client.ip().is_loopback()
            || matches!(client.ip(), IpAddr::V4(it) if is_container(it))
    }

    /// Sends the response to a request. `None`: it gets none.
    pub(super) async fn respond(
        &self,
        request: &Request,
        mut client: impl ResponseHandler,
    ) -> Option<ResponseInfo> {
        let reply = self.reply(request).await?;
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.is_authoritative;
        metadata.recursion_available = true;
        let wants_dnssec = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        // RFC 6840 §5.8
        metadata.authentic_data = reply.is_authentic && (request.metadata.authentic_data || wants_dnssec);
        // A response that is longer than this sends the client to TCP.
        let edns = request.edns.as_ref().map(|_| {
            let mut edns = Edns::new();
            edns.set_max_payload(request.max_payload().min(PAYLOAD_MAX));
            edns.set_dnssec_ok(wants_dnssec).set_rcode_high(reply.code.high());
            edns
        });
        let response = MessageResponseBuilder::new(&request.queries, edns.as_ref());
        let response = response.build(metadata, &reply.answers, &reply.authorities, [], &reply.additionals);
        let sent = client.send_response(response).await;
        sent.inspect_err(|error| tracing::debug!(%error, "a DNS response can't be sent")).ok()
    }

    async fn reply(&self, request: &Request) -> Option<Reply> {
        if !self.serves(request.src()) || request.metadata.message_type == MessageType::Response {
            return None;
        }
        let (itself, servers) = {
            let table = self.tables.borrow();
            if let Some(reply) = answer::reply(&table, request.src().ip(), request) {
                counter!("mill_dns_queries_total", "outcome" => "answered").increment(1);
                return Some(reply);
            }
            let container = match request.src().ip() {
                IpAddr::V4(address) => table.clients.get(&address),
                IpAddr::V6(_) => None,
            };
            // A query could carry data out of an internal network. Docker answers the same.
            if container.is_some_and(|container| container.is_internal) {
                return Some(Reply::of(ResponseCode::ServFail));
            }
            (table.service_address, container.map(|container| container.servers.clone()).unwrap_or_default())
        };
        // Boxed, since every request's task would be as large otherwise.
        let reply = Box::pin(self.forwarder.ask(request, itself, servers)).await;
        let has_failed = reply.as_ref().is_none_or(|reply| reply.code == ResponseCode::ServFail);
        counter!("mill_dns_queries_total", "outcome" => if has_failed { "failed" } else { "forwarded" })
            .increment(1);
        reply
    }
}

#[tonic::async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        client: R,
    ) -> ResponseInfo {
        let unanswered = || Header { metadata: request.metadata, counts: HeaderCounts::default() }.into();
        self.respond(request, client).await.unwrap_or_else(unanswered)
    }
}
