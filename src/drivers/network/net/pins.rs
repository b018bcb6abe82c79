//! Certificate checks that go by registered keys, and by the CA only for nodes that have none.
//!
//! # Why
//! A node that was removed has the key of the CA that there was, and could sign a certificate for any other node. So nodes
//! accept from each other only the TLS key that the state has. That key is enough: a node that was switched off while the CA
//! was replaced is known by it, whatever its certificate says.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use mill_model::{NodeId, TlsKeyPin};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use sha2::{Digest as _, Sha256};

/// The TLS keys of nodes. Clones are the same.
#[derive(Debug, Clone, Default)]
pub(super) struct Pins(Arc<RwLock<Arc<BTreeMap<NodeId, TlsKeyPin>>>>);

impl Pins {
    pub(super) fn replace(&self, pins: BTreeMap<NodeId, TlsKeyPin>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(pins);
    }

    fn all(&self) -> Arc<BTreeMap<NodeId, TlsKeyPin>> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns true if the other end of a connection may speak for a node. The key of one node is never accepted for
    /// another. For a node whose key is known, the CA's signature isn't checked.
    pub(super) fn allow(&self, certificate: &CertificateDer<'_>, node: NodeId) -> bool {
        let (pins, shown) = (self.all(), pin_of(certificate));
        match pins.get(&node) {
            Some(pin) => shown == Some(*pin),
            None => !pins.values().any(|pin| shown == Some(*pin)),
        }
    }
}

fn pin_of(certificate: &CertificateDer<'_>) -> Option<TlsKeyPin> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    Some(TlsKeyPin::new(Sha256::digest(parsed.subject_public_key_info()).into()))
}

/// Checks the node that is called.
#[derive(Debug)]
pub(super) struct PinnedServer {
    pub(super) pins: Pins,
    /// For nodes without a registered key.
    pub(super) authorities: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PinnedServer {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let called = server_name.to_str();
        let node = called.split('.').next().and_then(|number| number.parse().ok()).map(NodeId);
        match node.and_then(|node| self.pins.all().get(&node).copied()) {
            Some(pin) if pin_of(end_entity) == Some(pin) => Ok(ServerCertVerified::assertion()),
            Some(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
            None => self.authorities.verify_server_cert(
                end_entity,
                intermediates,
                server_name,
                ocsp_response,
                now,
            ),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Checks a node that calls. Which one it is it says after the handshake: [`Pins::allow`] comes then.
#[derive(Debug)]
pub(super) struct PinnedClient {
    pub(super) pins: Pins,
    /// For nodes without a registered key.
    pub(super) authorities: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for PinnedClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let shown = pin_of(end_entity);
        match self.pins.all().values().any(|pin| shown == Some(*pin)) {
            true => Ok(ClientCertVerified::assertion()),
            false => self.authorities.verify_client_cert(end_entity, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::{Duration, SystemTime};

    use mill_drivers_pki::certificates::{ClusterKeys, Keys, Subject, TlsPublicKey};
    use mill_model::Timestamp;

    use super::*;
    use crate::net::{Credentials, ListenAddress, Listener as _, Net as _, NetError, TlsNet};

    /// A node's keys under this CA.
    fn keys(authority: &ClusterKeys, node: u64) -> Keys {
        let subject = Subject { node: NodeId(node), name: "api.test", addresses: &[] };
        let now = Timestamp::from(SystemTime::now());
        authority.clone().keys(&subject, now, Duration::from_secs(3600)).unwrap()
    }

    /// A node that shows these keys, believes this CA, and knows these nodes.
    fn node(number: u64, keys: &Keys, believes: &ClusterKeys, known: &[(u64, &Keys)]) -> TlsNet {
        let net = TlsNet::default();
        let (certificate, key) = (keys.certificate.clone(), keys.key.clone());
        let authorities = believes.ca_certificate.clone();
        net.set_credentials(&Credentials { node: NodeId(number), certificate, key, authorities }).unwrap();
        let pin = |(node, keys): &(u64, &Keys)| (NodeId(*node), TlsPublicKey::of(&keys.key).unwrap().pin());
        net.pin(known.iter().map(pin).collect());
        net
    }

    /// Returns the node that the callee takes the caller for, and the caller's verdict on the callee.
    async fn meet(caller: &TlsNet, callee: &TlsNet, called: u64) -> (Option<NodeId>, bool) {
        let at: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let mut listener = callee.bind(ListenAddress::Advertised(at)).await.unwrap();
        let at = listener.local_address();
        let (heard, dialled) = tokio::join!(
            async { listener.accept().await.unwrap().await.map(|(node, _)| node).ok() },
            caller.dial(NodeId(called), at)
        );
        (heard, !matches!(dialled, Err(NetError::Impostor { .. })))
    }

    #[tokio::test]
    async fn whoever_has_a_cas_key_can_not_pose_as_a_node_whose_key_is_known() {
        let (old, new) = (ClusterKeys::make(Timestamp(0)).unwrap(), ClusterKeys::make(Timestamp(0)).unwrap());
        let (one, two) = (keys(&new, 1), keys(&new, 2));
        let known = [(1, &one), (2, &two)];
        let (first, second) = (node(1, &one, &new, &known), node(2, &two, &new, &known));
        assert_eq!(meet(&first, &second, 2).await, (Some(NodeId(1)), true));
        for authority in [&old, &new] {
            let forged = keys(authority, 1);
            let thief = node(1, &forged, &new, &known);
            assert_eq!(meet(&thief, &second, 2).await.0, None);
            assert!(!meet(&second, &thief, 1).await.1);
        }
        // The key of one node is no other's, and a stranger needs the present CA.
        let subject = Subject { node: NodeId(3), name: "api.test", addresses: &[] };
        let (public, life) = (TlsPublicKey::of(&one.key).unwrap(), Duration::from_secs(3600));
        let certificate = new.sign(&public, &subject, Timestamp::from(SystemTime::now()), life).unwrap();
        let posing = node(3, &Keys { certificate, ..one.clone() }, &new, &known);
        assert_eq!(meet(&posing, &second, 2).await.0, None);
        for (authority, heard) in [(&old, None), (&new, Some(NodeId(3)))] {
            let stranger = node(3, &keys(authority, 3), &new, &known);
            assert_eq!(meet(&stranger, &second, 2).await.0, heard);
        }
    }

    #[tokio::test]
    async fn node_that_was_off_while_the_ca_was_replaced_is_known_by_its_key() {
        let (old, new) = (ClusterKeys::make(Timestamp(0)).unwrap(), ClusterKeys::make(Timestamp(0)).unwrap());
        let (late, up) = (keys(&old, 1), keys(&new, 2));
        let known = [(1, &late), (2, &up)];
        let (late, up) = (node(1, &late, &old, &known), node(2, &up, &new, &known));
        assert_eq!(meet(&late, &up, 2).await, (Some(NodeId(1)), true));
        assert_eq!(meet(&up, &late, 1).await, (Some(NodeId(2)), true));
    }
}
