//! The ingress between real clients and real replicas, on the loopback device.

mod forward_auth;
mod holding;
mod odd_peers;
mod proxies;
mod published;
mod rules;
mod slow_peers;
mod succession;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::time::Duration;

use mill_drivers_network::ingress::label;
use mill_drivers_pki::seal::{ClusterKey, Seal as _};
use mill_model::ingress::{IngressHost, IngressPath, SealedCertificate};
use mill_model::limits::{INGRESS_HEAD_BYTES_MAX, INGRESS_THREADS_MAX};
use mill_model::route::Route;
use mill_model::{SecretBox, Workload};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;

use super::*;

/// Returns a TCP port that the kernel gives to no other socket while this process runs. The ingress can still listen on it,
/// because the socket that holds it doesn't listen.
fn reserve_port() -> u16 {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    std::mem::forget(socket);
    port
}

/// A node's directory with a cluster key, and its ingress on free ports.
struct Node {
    home: tempfile::TempDir,
    ports: BTreeMap<Scheme, u16>,
    sockets: SocketStore,
    ingress: HttpIngress,
}

impl Node {
    fn new() -> Self {
        Self::with(Timings { request_hold: Duration::from_millis(100), ..Timings::default() })
    }

    fn with(timings: Timings) -> Self {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("keys")).unwrap();
        let key = home.path().join(mill_drivers_pki::node_files::CLUSTER_KEY);
        std::fs::write(&key, ClusterKey::generate().text()).unwrap();
        std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let ports: BTreeMap<_, _> = [(Scheme::Http, reserve_port()), (Scheme::Https, reserve_port())].into();
        let sockets = SocketStore::default();
        let ingress = HttpIngress::on(
            ports.clone(),
            ClusterSeal::of_home(home.path()),
            sockets.clone(),
            Arc::new(timings),
        );
        Self { home, ports, sockets, ingress }
    }

    fn seal(&self, key: &KeyPair, pem: String) -> Option<SealedCertificate> {
        let key = SecretBox::new(key.serialize_pem().into_bytes());
        let key = ClusterSeal::of_home(self.home.path()).seal(&label("shop.test"), &key).unwrap();
        Some(SealedCertificate { name: "shop.test".to_owned(), chain: pem.into(), key: key.into() })
    }

    async fn serve(&self, routes: &[(&str, &str, &[&Replica])]) {
        self.ingress.serve(Arc::new(table(routes))).await.unwrap();
    }

    async fn connect(&self, scheme: Scheme) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.ports[&scheme])).await.unwrap()
    }

    /// The status and body of a request with its own connection.
    async fn get(&self, host: &str, path: &str) -> (u16, String) {
        let stream = self.connect(Scheme::Http).await;
        let (status, _, body) =
            ask(&mut BufReader::new(stream), &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        (status, body)
    }
}

fn table(routes: &[(&str, &str, &[&Replica])]) -> IngressTable {
    let mut table = IngressTable::default();
    for (host, path, replicas) in routes {
        let service = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
        let replicas: BTreeSet<SocketAddrV4> = replicas.iter().map(|replica| replica.address).collect();
        let route = Route::new(host, path, 80.try_into().unwrap());
        let route = Route { websocket: *path == "/ws", https_off: *path == "/plain", ..route };
        let found = IngressPath::new(service, route, replicas);
        let host = table.hosts.entry((*host).to_owned()).or_insert_with(IngressHost::default);
        host.paths.insert((*path).to_owned(), Arc::new(found));
    }
    table
}

/// Sends a request and reads its response: status, head, and as much body as `content-length` says.
async fn ask<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut BufReader<S>,
    request: &str,
) -> (u16, String, String) {
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "the connection ended after {head:?}");
    }
    let mut body = vec![0; length(&head)];
    stream.read_exact(&mut body).await.unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head, String::from_utf8(body).unwrap())
}

/// The length that a head has for its body.
fn length(head: &str) -> usize {
    let head = head.to_ascii_lowercase();
    head.lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .map_or(0, |length| length.parse().unwrap())
}

/// A server that answers with its name and the first line of the request.
struct Replica {
    address: SocketAddrV4,
    serving: JoinHandle<()>,
}

impl Replica {
    /// `answers`: requests that each connection takes before the server closes it without a word.
    async fn start(name: &'static str, answers: usize) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(BufReader::new(stream), name, answers));
            }
        });
        Self { address, serving }
    }

    async fn stop(self) {
        self.serving.abort();
        let _ = self.serving.await;
    }
}

async fn serve(mut stream: BufReader<TcpStream>, name: &str, answers: usize) {
    for _ in 0..answers {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let first = head.lines().next().unwrap().to_owned();
        if first.contains(" /early ") {
            stream.write_all(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
        let Some(body) = read_body(&mut stream, &head).await else { return };
        if first.contains(" /early ") {
            continue;
        }
        if name == "hung" {
            return std::future::pending().await;
        }
        if first.contains(" /parts ") {
            let parts = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
            stream.write_all(parts).await.unwrap();
            continue;
        }
        if head.to_ascii_lowercase().contains("upgrade: websocket") {
            let answer =
                "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
            stream.write_all(answer.as_bytes()).await.unwrap();
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            return stream.write_all(line.as_bytes()).await.unwrap();
        }
        let status =
            if first.contains(" /.well-known/") && name == "web" { "404 Not Found" } else { "200 OK" };
        let text = format!("{name}: {first} {body}");
        let text = if first.contains(" /head ") { head.to_ascii_lowercase() } else { text };
        let text = if name == "acme" { "token.other\n".to_owned() } else { text };
        let answer = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        stream.write_all(answer.as_bytes()).await.unwrap();
    }
}

/// `None`: the connection ended before the body did.
async fn read_body(stream: &mut BufReader<TcpStream>, head: &str) -> Option<String> {
    let mut body = vec![0; length(head)];
    stream.read_exact(&mut body).await.ok()?;
    if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        while !body.ends_with(b"0\r\n\r\n") {
            stream.read_until(b'\n', &mut body).await.ok().filter(|read| *read > 0)?;
        }
    }
    String::from_utf8(body).ok()
}

#[tokio::test]
async fn requests_reach_the_service_of_their_host_and_path() {
    let (node, web, api) = (Node::new(), Replica::start("web", 99).await, Replica::start("api", 99).await);
    node.serve(&[("shop.test", "/", &[&web]), ("shop.test", "/api", &[&api]), ("empty.test", "/", &[])])
        .await;
    assert_eq!(node.get("shop.test", "/x?y").await, (200, "web: GET /x?y HTTP/1.1 ".to_owned()));
    assert_eq!(node.get("shop.test", "/api/x").await, (200, "api: GET /api/x HTTP/1.1 ".to_owned()));
    let (_, whole_address) = node.get("shop.test", "http://shop.test/api/x").await;
    assert!(whole_address.starts_with("api: "), "{whole_address}");
    for (host, path, status) in
        [("other.test", "/", 404), ("empty.test", "/", 503), ("shop.test", "/ws", 200)]
    {
        assert_eq!(node.get(host, path).await.0, status, "{host}{path}");
    }
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let post = "POST /form HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 5\r\n\r\nhello";
    for _ in 0..2 {
        assert_eq!(ask(&mut stream, post).await.2, "web: POST /form HTTP/1.1 hello");
    }
    // Without routes nothing listens any more.
    node.serve(&[]).await;
    TcpStream::connect(("127.0.0.1", node.ports[&Scheme::Http])).await.unwrap_err();
}

#[tokio::test]
async fn no_request_is_lost_when_replicas_close_connections_or_are_gone() {
    let (node, one, two) = (Node::new(), Replica::start("one", 1).await, Replica::start("two", 3).await);
    node.serve(&[("shop.test", "/", &[&one, &two])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let get = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n";
    let mut seen = BTreeSet::new();
    for _ in 0..50 {
        let (status, _, body) = ask(&mut stream, get).await;
        assert_eq!(status, 200);
        seen.insert(body);
    }
    assert_eq!(seen.len(), 2, "both get requests");
    one.stop().await;
    for _ in 0..50 {
        assert_eq!(ask(&mut stream, get).await.2, "two: GET / HTTP/1.1 ");
    }
    two.stop().await;
    assert_eq!(ask(&mut stream, get).await.0, 503);
}

#[tokio::test]
async fn replica_that_is_gone_has_an_error_though_the_visitor_has_none() {
    let (node, good, gone) =
        (Node::new(), Replica::start("good", usize::MAX).await, Replica::start("gone", 1).await);
    node.serve(&[("shop.test", "/", &[&good, &gone])]).await;
    let address = gone.address;
    gone.stop().await;
    for _ in 0..8 {
        assert_eq!(node.get("shop.test", "/").await.0, 200);
    }
    let counts = node.ingress.traffic().replicas;
    assert_eq!(counts[&good.address].responses, [0, 8, 0, 0, 0]);
    assert!(matches!(counts[&address].responses, [0, 0, 0, 0, errors] if errors > 0), "{counts:?}");
    node.serve(&[("shop.test", "/", &[&good])]).await;
    assert!(!node.ingress.traffic().replicas.contains_key(&address));
}

#[tokio::test]
async fn replica_is_told_the_span_of_the_ingress_as_its_parent() {
    let (node, web) = (Node::new(), Replica::start("web", usize::MAX).await);
    let table = IngressTable { traced_per_million: 1_000_000, ..table(&[("shop.test", "/", &[&web])]) };
    node.ingress.serve(Arc::new(table)).await.unwrap();
    let (_, seen) = node.get("shop.test", "/head").await;
    let mut spans = node.ingress.take_spans();
    while spans.is_empty() {
        tokio::task::yield_now().await;
        spans = node.ingress.take_spans();
    }
    let (trace, id) = (u128::from_be_bytes(spans[0].trace), u64::from_be_bytes(spans[0].id));
    assert!(seen.contains(&format!("traceparent: 00-{trace:032x}-{id:016x}-01")), "{seen}");
    assert_eq!((spans[0].path.as_str(), spans[0].status, spans[0].parent), ("/head", Some(200), None));
}

#[tokio::test]
async fn connections_change_their_protocol_where_the_route_lets_them() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web]), ("shop.test", "/ws", &[&web])]).await;
    let request = |path, protocol| {
        format!(
            "GET {path} HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n"
        )
    };
    for (path, protocol, status) in [("/", "websocket", 403), ("/", "h2c", 200), ("/ws", "h2c", 200)] {
        let mut stream = BufReader::new(node.connect(Scheme::Http).await);
        assert_eq!(ask(&mut stream, &request(path, protocol)).await.0, status, "{path} {protocol}");
    }
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    assert_eq!(ask(&mut stream, &request("/ws", "websocket")).await.0, 101);
    stream.write_all(b"hello\n").await.unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    assert_eq!(line, "hello\n");
}

#[tokio::test]
async fn certificate_is_chosen_by_name_and_http_leads_to_https_once_there_is_one() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    let mut table =
        table(&[("shop.test", "/", &[&web]), ("shop.test", "/plain", &[&web]), ("blog.test", "/", &[&web])]);
    table.acme_thumbprint = Some("thumb".to_owned());
    node.ingress.serve(Arc::new(table.clone())).await.unwrap();
    assert_eq!(node.get("shop.test", "/").await.0, 200, "a self-signed certificate is no reason to redirect");

    let key = KeyPair::generate().unwrap();
    let mut expired = CertificateParams::new(vec!["shop.test".to_owned()]).unwrap();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    table.hosts.get_mut("shop.test").unwrap().certificate =
        node.seal(&key, expired.self_signed(&key).unwrap().pem());
    node.ingress.serve(Arc::new(table.clone())).await.unwrap();
    assert_eq!(node.get("shop.test", "/").await.0, 200, "an expired certificate is none either");

    let made = rcgen::generate_simple_self_signed(vec!["shop.test".to_owned()]).unwrap();
    table.hosts.get_mut("shop.test").unwrap().certificate = node.seal(&made.signing_key, made.cert.pem());
    node.ingress.serve(Arc::new(table.clone())).await.unwrap();
    let trusted = |name: &'static str| {
        let (trust, stream) = (made.cert.der().clone(), node.connect(Scheme::Https));
        async move { handshake(trust, name, stream.await).await }
    };
    let mut stream = BufReader::new(trusted("shop.test").await.unwrap());
    let get = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n";
    assert_eq!(ask(&mut stream, get).await.2, "web: GET / HTTP/1.1 ");
    assert!(trusted("blog.test").await.is_err(), "it has its own, self-signed one");

    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let (status, head, _) = ask(&mut stream, "GET /a?b HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
    assert!(status == 308 && head.contains("location: https://shop.test/a?b\r\n"), "{head}");
    assert_eq!(node.get("shop.test", "/plain").await.0, 200, "the route has `https=\"off\"`");
    let challenge = async || node.get("shop.test", "/.well-known/acme-challenge/token").await;
    assert_eq!(challenge().await, (200, "token.thumb".to_owned()));
    // A program may answer its own challenges. A page that it sends for every path is no such answer.
    for (program, answer) in
        [("acme", "token.other\n"), ("single-page", "token.thumb"), ("hung", "token.thumb")]
    {
        let replica = Replica::start(program, 99).await;
        let path = Arc::make_mut(table.hosts.get_mut("shop.test").unwrap().paths.get_mut("/").unwrap());
        path.replicas = [replica.address].into();
        node.ingress.serve(Arc::new(table.clone())).await.unwrap();
        assert_eq!(challenge().await, (200, answer.to_owned()), "{program}");
    }

    // A certificate that can't be used is named, and the one before stays.
    let damaged = SealedCertificate {
        name: "shop.test".to_owned(),
        chain: "no PEM".into(),
        key: [0].as_slice().into(),
    };
    table.hosts.get_mut("shop.test").unwrap().certificate = Some(damaged);
    let error = node.ingress.serve(Arc::new(table)).await.unwrap_err();
    assert_eq!(error.to_string(), "the certificate of shop.test can't be used");
    trusted("shop.test").await.unwrap();
}

async fn handshake(
    trust: CertificateDer<'static>,
    name: &'static str,
    stream: TcpStream,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(trust).unwrap();
    let builder = ClientConfig::builder_with_provider(mill_local::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector.connect(ServerName::try_from(name).unwrap(), stream).await
}

#[tokio::test]
async fn taken_port_is_named_and_the_other_one_served() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    let other = TcpListener::bind(("0.0.0.0", node.ports[&Scheme::Https])).unwrap();
    let table = Arc::new(table(&[("shop.test", "/", &[&web])]));
    let error = node.ingress.serve(Arc::clone(&table)).await.unwrap_err();
    let own = format!("(pid {})", std::process::id());
    let expected = format!("port {} is held by process", node.ports[&Scheme::Https]);
    assert!(error.to_string().starts_with(&expected) && error.to_string().ends_with(&own), "{error}");
    assert_eq!(node.get("shop.test", "/").await.0, 200);
    drop(other);
    node.ingress.serve(table).await.unwrap();
}
