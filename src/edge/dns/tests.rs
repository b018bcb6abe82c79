//! The name server between real clients and real name servers, on the loopback device.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use mill_model::dns::{DnsRecord, DnsTable};
use mill_model::limits::DNS_FORWARDS_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, watch};

use super::*;

/// A name server with two others to forward to, which `resolv.conf` calls 127.0.0.2 and 127.0.0.3.
struct Node {
    address: SocketAddrV4,
    table: watch::Sender<Arc<DnsTable>>,
    file: tempfile::NamedTempFile,
    /// The first name server, which never answers.
    silent: UdpSocket,
    /// Requests that the other one has got. Each dead name among them adds a permit.
    asked: Arc<(AtomicUsize, Semaphore)>,
}

impl Node {
    async fn start(resolv_conf: &str) -> Self {
        let silent = UdpSocket::bind("127.0.0.2:0").await.unwrap();
        let port = silent.local_addr().unwrap().port();
        let asked = Arc::new((AtomicUsize::new(0), Semaphore::new(0)));
        tokio::spawn(upstream(UdpSocket::bind(("127.0.0.3", port)).await.unwrap(), Arc::clone(&asked)));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), resolv_conf).unwrap();
        let mut server = Sockets::open(Ipv4Addr::LOCALHOST, &SocketStore::default()).unwrap();
        server.upstream = (file.path().to_owned(), port);
        let (address, (table, tables)) = (server.address, watch::channel(Arc::default()));
        // No request ends by its time limit, unless the file has one.
        let (dns_attempt, dns_servers_kept) = (Duration::from_secs(3600), Duration::ZERO);
        let timings = Timings { dns_attempt, dns_servers_kept, dns_idle: dns_attempt, ..Timings::default() };
        tokio::spawn(server.serve(tables, Arc::new(timings)));
        Self { address, table, file, silent, asked }
    }

    async fn send(&self, request: &Message) -> UdpSocket {
        let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        client.send_to(&request.to_vec().unwrap(), self.address).await.unwrap();
        client
    }

    async fn ask(&self, request: &Message) -> Message {
        let mut response = [0; 4096];
        let length = self.send(request).await.recv(&mut response).await.unwrap();
        Message::from_vec(&response[..length]).unwrap()
    }

    async fn code(&self, name: &str) -> ResponseCode {
        self.ask(&request(name, RecordType::A)).await.metadata.response_code
    }
}

fn request(name: &str, kind: RecordType) -> Message {
    let mut request = Message::query();
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    request
}

/// Has an address for each name, unless it begins with `dead`, `gone` or `broken`.
async fn upstream(socket: UdpSocket, asked: Arc<(AtomicUsize, Semaphore)>) {
    let mut bytes = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut bytes).await {
        asked.0.fetch_add(1, Ordering::Relaxed);
        let mut response = Message::from_vec(&bytes[..length]).unwrap().into_response();
        let name = response.queries[0].name.clone();
        let record = |data| Record::from_rdata(name.clone(), 600, data);
        match name.to_ascii() {
            text if text.starts_with("dead") => {
                asked.1.add_permits(1);
                continue;
            }
            text if text.starts_with("broken") => response.metadata.response_code = ResponseCode::ServFail,
            text if text.starts_with("gone") => {
                response.metadata.response_code = ResponseCode::NXDomain;
                let soa = SOA::new(name.clone(), name.clone(), 1, 1, 1, 1, 600);
                response.authorities.push(record(RData::SOA(soa)));
            }
            _ => response.answers.push(record(RData::A(A::new(192, 0, 2, 1)))),
        }
        socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
    }
}

#[tokio::test]
async fn requests_are_answered_by_the_newest_table_and_long_answers_by_tcp() {
    let node = Node::start("").await;
    assert_eq!(node.code("db.shop.mill.").await, ResponseCode::NXDomain);
    let mut table = DnsTable::default();
    for port in 20_000..20_100 {
        table.insert("db.shop.mill", DnsRecord::Replica { host: "node-1.node.mill".to_owned(), port });
    }
    node.table.send_replace(Arc::new(table));
    let mut replicas = request("db.shop.mill.", RecordType::SRV);
    let cut = node.ask(&replicas).await;
    assert!(cut.metadata.truncation && cut.metadata.authoritative && cut.metadata.id == replicas.metadata.id);

    // Silent clients make room.
    let mut silent = vec![];
    for _ in 0..DNS_CONNECTIONS_MAX {
        silent.push(TcpStream::connect(node.address).await.unwrap());
    }
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    for _ in 0..2 {
        let bytes = replicas.to_vec().unwrap();
        stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut response = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(Message::from_vec(&response).unwrap().answers.len(), 100);
    }
    assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0);

    let mut newer = Edns::new();
    newer.set_version(1);
    replicas.set_edns(newer);
    let code = node.ask(&replicas).await.metadata.response_code;
    assert_eq!(u16::from(code), u16::from(ResponseCode::BADVERS));
}

#[tokio::test]
async fn next_name_server_is_asked_while_one_is_silent_and_answers_are_remembered() {
    let node = Node::start("nameserver 127.0.0.2 # the office\nnameserver 127.0.0.3;backup\n").await;
    for _ in 0..2 {
        let found = node.ask(&request("example.com.", RecordType::A)).await;
        assert_eq!(found.answers[0].data, RData::A(A::new(192, 0, 2, 1)));
        assert!(found.metadata.recursion_available && !found.metadata.authoritative);
        let gone = node.ask(&request("gone.example.com.", RecordType::A)).await;
        assert_eq!((gone.metadata.response_code, gone.authorities.len()), (ResponseCode::NXDomain, 1));
    }
    node.silent.recv(&mut [0; 512]).await.unwrap();
    let asked = node.asked.0.load(Ordering::Relaxed);
    assert_eq!(node.code("example.com.").await, ResponseCode::NoError);
    assert_eq!(node.asked.0.load(Ordering::Relaxed), asked, "the answer is remembered");

    std::fs::write(node.file.path(), "nameserver 127.0.0.2\noptions timeout:1 attempts:1\n").unwrap();
    assert_eq!(node.code("example.com.").await, ResponseCode::ServFail, "the file is read again");
}

#[tokio::test]
async fn failure_is_tried_as_often_as_the_file_says_and_never_with_itself() {
    let node = Node::start("nameserver 127.0.0.2\nnameserver 127.0.0.3\noptions attempts:3\n").await;
    let service_address = Some([127, 0, 0, 2].into());
    node.table.send_replace(Arc::new(DnsTable { service_address, ..DnsTable::default() }));
    assert_eq!(node.code("broken.example.com.").await, ResponseCode::ServFail);
    assert!(node.asked.0.load(Ordering::Relaxed) >= 3);
    assert!(node.silent.try_recv(&mut [0; 512]).is_err(), "it has asked itself");
}

#[tokio::test]
async fn dead_names_leave_room_for_living_ones() {
    let node = Node::start("nameserver 127.0.0.3\n").await;
    for number in 0..DNS_FORWARDS_MAX + 10 {
        node.send(&request(&format!("dead-{number}.example.com."), RecordType::A)).await;
        node.asked.1.acquire().await.unwrap().forget();
    }
    assert_eq!(node.code("example.com.").await, ResponseCode::NoError);
}

#[test]
fn only_clients_of_the_same_machine_are_answered() {
    let forwarder = Forwarder::new(PathBuf::new(), 53, Arc::default());
    let handler = Handler::new([203, 0, 113, 7].into(), watch::channel(Arc::default()).1, forwarder);
    for (client, answered) in [("203.0.113.7:5", true), ("127.0.0.1:5", true), ("203.0.113.8:5", false)] {
        assert_eq!(handler.serves(client.parse().unwrap()), answered, "{client}");
    }
}

#[tokio::test]
async fn request_waits_for_the_next_name_server_at_the_same_port() {
    let store = SocketStore::default();
    let address = Sockets::open(Ipv4Addr::LOCALHOST, &store).unwrap().address;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.send_to(&request("db.mill.", RecordType::A).to_vec().unwrap(), address).await.unwrap();
    let next = Sockets::open(Ipv4Addr::LOCALHOST, &store).unwrap();
    tokio::spawn(next.serve(watch::channel(Arc::default()).1, Arc::default()));
    assert_eq!(client.recv_from(&mut [0; 512]).await.unwrap().1, SocketAddr::V4(address));
}

#[tokio::test]
async fn port_that_is_taken_for_either_protocol_is_no_obstacle() {
    let (for_udp, for_tcp) = (Ipv4Addr::new(127, 0, 0, 4), Ipv4Addr::new(127, 0, 0, 5));
    let _taken = (UdpSocket::bind((for_udp, PORT)).await, TcpListener::bind((for_tcp, PORT)).await);
    for address in [for_udp, for_tcp] {
        assert_ne!(Sockets::open(address, &SocketStore::default()).unwrap().address.port(), PORT);
    }
}
