//! TCP, and TLS 1.3 whose both ends show a certificate.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

use async_trait::async_trait;
use futures::FutureExt as _;
use mill_drivers_pki::certificates::{is_for_node, server_name};
use mill_model::{NodeId, TlsKeyPin};
use rustix::net::sockopt::set_ip_freebind;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::pins::{PinnedClient, PinnedServer, Pins};
use super::udp::UdpDatagrams;
use super::{
    Credentials, CredentialsError, Datagrams, Handshake, ListenAddress, Listener, Net, NetError, Stream,
    anywhere,
};

/// The network as it is. Clones are the same node.
#[derive(Clone, Default)]
pub struct TlsNet(Arc<RwLock<Option<TlsIdentity>>>, Pins);

#[derive(Clone)]
struct TlsIdentity {
    node: NodeId,
    accepts: TlsAcceptor,
    connects: TlsConnector,
}

impl fmt::Debug for TlsNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsNet({:?})", self.identified().ok().map(|identified| identified.node))
    }
}

impl TlsNet {
    fn identified(&self) -> Result<TlsIdentity, NetError> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or(NetError::Nobody)
    }

    pub(super) async fn bind(&self, place: ListenAddress) -> Result<TlsListener, NetError> {
        let at = place.at();
        let listener = match place {
            ListenAddress::Mesh { at, .. } => listen_early(at),
            ListenAddress::Advertised(at) => match TcpListener::bind(at).await {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    TcpListener::bind(anywhere(at)).await
                }
                listener => listener,
            },
        };
        let listener = listener.map_err(NetError::io("listen at", at))?;
        Ok(TlsListener { listener, net: self.clone(), place })
    }
}

#[async_trait]
impl Net for TlsNet {
    fn set_credentials(&self, credentials: &Credentials) -> Result<(), NetError> {
        let (accepts, connects) = configs(credentials, &self.1)?;
        let identified = TlsIdentity {
            node: credentials.node,
            accepts: Arc::new(accepts).into(),
            connects: Arc::new(connects).into(),
        };
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(identified);
        Ok(())
    }

    fn pin(&self, keys: BTreeMap<NodeId, TlsKeyPin>) {
        self.1.replace(keys);
    }

    async fn listen(&self, place: ListenAddress) -> Result<Box<dyn Listener>, NetError> {
        Ok(Box::new(self.bind(place).await?))
    }

    async fn datagrams(&self, place: ListenAddress) -> Result<Arc<dyn Datagrams>, NetError> {
        Ok(Arc::new(UdpDatagrams::bind(place).map_err(NetError::io("listen at", place.at()))?))
    }

    async fn dial(&self, node: NodeId, at: SocketAddr) -> Result<Box<dyn Stream>, NetError> {
        let TlsIdentity { node: me, connects, .. } = self.identified()?;
        let name = server_name(node).map_err(CredentialsError::from)?;
        let stream = TcpStream::connect(at).await.map_err(NetError::io("reach", at))?;
        // Messages are written whole; waiting for more to send with them only costs time.
        stream.set_nodelay(true).map_err(NetError::io("reach", at))?;
        let mut stream = connects.connect(name, stream).await.map_err(|error| refused(error, node, at))?;
        stream.write_all(&me.0.to_be_bytes()).await.map_err(NetError::io("greet", at))?;
        stream.flush().await.map_err(NetError::io("greet", at))?;
        Ok(Box::new(stream))
    }
}

/// Callers that may wait: as many as [`TcpListener::bind`] lets.
const BACKLOG: u32 = 1024;

/// Listens at an address that this machine may not have yet (`IP_FREEBIND`, ip(7)). Mesh addresses are of IPv4.
fn listen_early(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    set_ip_freebind(&socket, true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.listen(BACKLOG)
}

/// Returns the reason for a failed handshake: distinguishes the certificate of another node from a broken connection.
fn refused(error: io::Error, node: NodeId, at: SocketAddr) -> NetError {
    let tls = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(_)) => NetError::Impostor { node, at },
        _ => NetError::io("greet", at)(error),
    }
}

/// Takes TCP connections in.
pub(super) struct TlsListener {
    listener: TcpListener,
    net: TlsNet,
    place: ListenAddress,
}

#[cfg(test)]
impl TlsListener {
    pub(super) fn local_address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }
}

#[async_trait]
impl Listener for TlsListener {
    async fn accept(&mut self) -> Result<Handshake, NetError> {
        let accepted = self.listener.accept().await;
        let (stream, from) = accepted.map_err(NetError::io("listen at", self.place.at()))?;
        if !self.place.admits(from.ip()) {
            return Ok(std::future::ready(Err(NetError::Outsider { from: from.ip() })).boxed());
        }
        // With the certificate of this moment.
        let acceptor = self.net.identified()?.accepts;
        Ok(greet(acceptor, self.net.1.clone(), stream, from).boxed())
    }
}

async fn greet(
    acceptor: TlsAcceptor,
    pins: Pins,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<(NodeId, Box<dyn Stream>), NetError> {
    stream.set_nodelay(true).map_err(NetError::io("answer", from))?;
    let mut stream = acceptor.accept(stream).await.map_err(NetError::io("answer", from))?;
    let node = NodeId(stream.read_u64().await.map_err(NetError::io("answer", from))?);
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    match certificate.is_some_and(|shown| is_for_node(shown, node) && pins.allow(shown, node)) {
        true => Ok((node, Box::new(stream))),
        false => Err(NetError::Impostor { node, at: from }),
    }
}

fn configs(credentials: &Credentials, pins: &Pins) -> Result<(ServerConfig, ClientConfig), CredentialsError> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(credentials.authorities.as_bytes()) {
        roots.add(authority?)?;
    }
    let roots = Arc::new(roots);
    let chain = CertificateDer::pem_slice_iter(credentials.certificate.as_bytes());
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(credentials.key.as_bytes())?;
    let provider = mill_local::tls::provider();
    let versions = &[&rustls::version::TLS13];
    let callers =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
    let called = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build()?;
    let mut accepts = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(Arc::new(PinnedClient { pins: pins.clone(), authorities: callers }))
        .with_single_cert(chain.clone(), key.clone_key())?;
    // Connections live long, and each shall prove anew who it is.
    accepts.send_tls13_tickets = 0;
    let mut connects = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedServer { pins: pins.clone(), authorities: called }))
        .with_client_auth_cert(chain, key)?;
    connects.resumption = Resumption::disabled();
    Ok((accepts, connects))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use mill_drivers_pki::certificates::{ClusterKeys, Subject};
    use mill_model::Timestamp;

    use super::*;

    const LIFE: Duration = Duration::from_secs(3600);

    fn cluster() -> ClusterKeys {
        ClusterKeys::make(Timestamp::from(SystemTime::now())).unwrap()
    }

    /// A node of the cluster, with a certificate for `certified`.
    fn node(cluster: &ClusterKeys, node: u64, certified: u64) -> TlsNet {
        let subject = Subject { node: NodeId(certified), name: "api.test", addresses: &[] };
        let keys = cluster.clone().keys(&subject, Timestamp::from(SystemTime::now()), LIFE).unwrap();
        let net = TlsNet::default();
        let credentials = Credentials {
            node: NodeId(node),
            certificate: keys.certificate,
            key: keys.key,
            authorities: keys.ca_certificate,
        };
        net.set_credentials(&credentials).unwrap();
        net
    }

    async fn listen(net: &TlsNet) -> (TlsListener, SocketAddr) {
        let listener = net.bind(ListenAddress::Advertised("127.0.0.1:0".parse().unwrap())).await.unwrap();
        let at = listener.listener.local_addr().unwrap();
        (listener, at)
    }

    #[tokio::test]
    async fn both_ends_know_each_other_and_speak() {
        let cluster = cluster();
        let (one, two) = (node(&cluster, 1, 1), node(&cluster, 2, 2));
        let (mut listener, at) = listen(&two).await;
        let answer = async {
            let (caller, mut stream) = listener.accept().await.unwrap().await.unwrap();
            assert_eq!(caller, NodeId(1));
            let mut said = [0; 5];
            stream.read_exact(&mut said).await.unwrap();
            stream.write_all(&said).await.unwrap();
            stream.flush().await.unwrap();
        };
        let call = async {
            let mut stream = one.dial(NodeId(2), at).await.unwrap();
            stream.write_all(b"hello").await.unwrap();
            let mut heard = [0; 5];
            stream.read_exact(&mut heard).await.unwrap();
            assert_eq!(&heard, b"hello");
        };
        tokio::join!(answer, call);
    }

    #[tokio::test]
    async fn a_node_listens_in_a_mesh_that_is_not_there_yet_and_nowhere_else() {
        let net = node(&cluster(), 1, 1);
        let at: SocketAddr = "10.99.255.1:14401".parse().unwrap();
        let mesh = ListenAddress::Mesh { at, prefix: 16 };
        let listener = net.bind(mesh).await.unwrap();
        assert_eq!(listener.listener.local_addr().unwrap(), at);
        assert_eq!(UdpDatagrams::bind(mesh).unwrap().address(), at);
        drop(listener);
        let elsewhere = net.bind(ListenAddress::Advertised(at)).await.unwrap();
        assert!(elsewhere.listener.local_addr().unwrap().ip().is_unspecified());
    }

    #[tokio::test]
    async fn caller_from_outside_of_the_mesh_is_refused() {
        let ours = cluster();
        let (one, two) = (node(&ours, 1, 1), node(&ours, 2, 2));
        for (prefix, is_inside) in [(8, true), (32, false)] {
            // From 127.0.0.1, as all that is local.
            let place = ListenAddress::Mesh { at: "127.0.0.2:0".parse().unwrap(), prefix };
            let mut listener = two.bind(place).await.unwrap();
            let at = listener.listener.local_addr().unwrap();
            let (greeted, _) =
                tokio::join!(async { listener.accept().await.unwrap().await }, one.dial(NodeId(2), at));
            match greeted {
                Ok((caller, _)) => assert!(is_inside && caller == NodeId(1)),
                Err(error) => assert!(!is_inside && matches!(error, NetError::Outsider { .. }), "{error}"),
            }
        }
    }

    #[tokio::test]
    async fn nobody_is_taken_for_another() {
        let ours = cluster();
        let two = node(&ours, 2, 2);
        let (mut listener, at) = listen(&two).await;
        let accepting = tokio::spawn(async move {
            let mut heard = vec![];
            for _ in 0..3 {
                heard.push(listener.accept().await.unwrap().await.map(|(node, _)| node));
            }
            heard
        });
        let elsewhere = node(&ours, 1, 1).dial(NodeId(3), at).await.map(drop);
        assert!(matches!(elsewhere, Err(NetError::Impostor { node: NodeId(3), .. })), "{elsewhere:?}");
        // The caller notices the refusal only when it reads.
        let _liar = node(&ours, 1, 4).dial(NodeId(2), at).await;
        let stranger = node(&cluster(), 1, 1).dial(NodeId(2), at).await.map(drop);
        assert!(matches!(stranger, Err(NetError::Impostor { .. })), "{stranger:?}");
        assert!(matches!(TlsNet::default().dial(NodeId(2), at).await, Err(NetError::Nobody)));
        let heard = accepting.await.unwrap();
        assert!(heard.iter().all(Result::is_err), "{heard:?}");
        assert!(matches!(heard[1], Err(NetError::Impostor { node: NodeId(1), .. })), "{heard:?}");
    }
}
