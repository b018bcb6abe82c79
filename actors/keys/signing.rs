//! Has managers sign the certificates of nodes that only run containers and so don't have the CA's key.
//!
//! # Why
//! A manager signs for the node that asks, which the connection has proved, and for the TLS key and the addresses that the state
//! has of it. So such a node can't get a certificate for anything else.

use std::sync::Arc;

use mill_api::trust::SERVER_NAME;
use mill_drivers_pki::certificates::{Subject, TlsPublicKey};
use mill_model::NodeId;
use mill_rpc::v1;
use mill_rpc::v1::certificates_client::CertificatesClient;
use mill_rpc::v1::certificates_server::Certificates;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};
use tracing::{debug, info, warn};

use super::certificate::show_renewed;
use super::{Msg, NodeKeys, RenewalError};
use crate::kit::ActorContext;
use crate::member::MemberContext;
use crate::rpc::Caller;

/// Signs certificates for other nodes, and unseals them.
pub struct SigningService(pub Arc<MemberContext>);

#[tonic::async_trait]
impl Certificates for SigningService {
    async fn sign(&self, request: Request<v1::SignRequest>) -> Result<Response<v1::SignResponse>, Status> {
        let Caller(caller) = Caller::of(&request)?;
        let key = TlsPublicKey::from_bytes(&request.get_ref().public_key);
        let key = key.ok_or_else(|| Status::invalid_argument("invalid public key"))?;
        let cluster = self.0.cluster();
        let node = cluster.nodes.get(&caller);
        let node = node.ok_or_else(|| Status::unavailable(format!("node {caller} isn't known here yet")))?;
        if node.facts.tls_key.is_some_and(|pin| pin != key.pin()) {
            return Err(Status::permission_denied(format!("node {caller} has another TLS key")));
        }
        let failed = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
        let shared = self.0.home.keys().map_err(|error| failed(&error))?.shared();
        let addresses = [node.facts.advertise, node.address()];
        let subject = Subject { node: caller, name: SERVER_NAME, addresses: &addresses };
        let certificate = shared.sign(&key, &subject, self.0.now(), self.0.timings.certificate_life);
        let certificate = certificate.map_err(|error| failed(&error))?;
        info!(node = %caller, "certificate signed");
        Ok(Response::new(v1::SignResponse { certificate, ca_certificate: shared.ca_certificate }))
    }

    async fn unseal(
        &self,
        request: Request<v1::UnsealRequest>,
    ) -> Result<Response<v1::UnsealResponse>, Status> {
        let Caller(caller) = Caller::of(&request)?;
        if !self.0.cluster().nodes.contains_key(&caller) {
            return Err(Status::permission_denied(format!("node {caller} isn't known here")));
        }
        let root =
            self.0.outside.drivers.seal.root().ok_or_else(|| Status::not_found("there is no root key"))?;
        let key = root.export().map_err(|error| Status::unavailable(error.to_string()))?;
        info!(node = %caller, "gave the root key to a node that is sealed");
        Ok(Response::new(v1::UnsealResponse { root_key: key.expose().clone() }))
    }
}

impl NodeKeys {
    /// Has a manager sign a certificate, unless one is about to.
    pub(super) fn request_certificate(&mut self, ctx: &ActorContext<Self>) -> Result<(), RenewalError> {
        if self.signing.is_some() {
            return Ok(());
        }
        let key = TlsPublicKey::of(&self.node.home.keys()?.key)?;
        let node = Arc::clone(&self.node);
        let request = async move { request(&node, &key).await };
        self.signing = Some(ctx.spawn_task("certificate", request, Msg::Signed));
        Ok(())
    }

    /// Takes a certificate that a manager has signed into use.
    pub(super) fn signed(&mut self, ctx: &ActorContext<Self>, signed: v1::SignResponse) {
        self.signing = None;
        let v1::SignResponse { certificate, ca_certificate } = signed;
        let taken = self.node.home.take_signed(&certificate, &ca_certificate);
        match taken.and_then(|()| self.node.home.keys()) {
            Ok(keys) => {
                show_renewed(&self.node, &keys);
                self.follow_keys(ctx);
            }
            // The next look at the certificate asks for another.
            Err(error) => warn!(%error, "the new certificate can't be written"),
        }
    }
}

/// Asks one manager after the other until one signs by the present CA.
async fn request(node: &MemberContext, key: &TlsPublicKey) -> v1::SignResponse {
    let MemberContext { peers, timings, identity, .. } = node;
    for round in 0_usize.. {
        let state = node.cluster();
        let others = state.nodes.values().filter(|other| other.is_member && other.facts.roles.is_manager());
        let others: Vec<NodeId> =
            others.map(|other| other.facts.id).filter(|id| *id != identity.node).collect();
        let next = round.checked_rem(others.len()).and_then(|next| others.get(next));
        if let Some(Ok(channel)) = next.map(|next| peers.to(*next)) {
            let request = v1::SignRequest { public_key: key.as_bytes().to_vec().into() };
            let mut client = CertificatesClient::new(channel);
            match timeout(timings.ask_deadline, client.sign(request)).await {
                Ok(Ok(signed)) if signed.get_ref().ca_certificate == state.ca_certificate => {
                    return signed.into_inner();
                }
                Ok(Err(status)) => debug!(%status, "a primary signs no certificate"),
                Ok(Ok(_)) | Err(_) => {}
            }
        }
        sleep(timings.leader_round).await;
    }
    std::future::pending().await
}
