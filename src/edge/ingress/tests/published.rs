//! Tests of the TCP and UDP ports that services publish with `listen`.

use mill_model::ingress::IngressPort;
use mill_model::route::PublishedPort;
use tokio::net::UdpSocket;

use super::*;

/// A port that is free.
pub(super) fn free(protocol: Protocol) -> PublishedPort {
    let number = match protocol {
        Protocol::Tcp => reserve_port(),
        // A UDP port can't be reserved, but the kernel hands out none below its ephemeral range.
        Protocol::Udp => {
            let first = 10_000 + u16::try_from(std::process::id() % 5_000).unwrap();
            (first..).find(|port| std::net::UdpSocket::bind(("0.0.0.0", *port)).is_ok()).unwrap()
        }
    };
    let number = number.try_into().unwrap();
    PublishedPort::new(NodePort { number, protocol }, number)
}

pub(super) async fn publish(node: &Node, published: &PublishedPort, replicas: &[SocketAddrV4]) {
    let service = Workload { project: "shop".parse().unwrap(), name: "db".parse().unwrap() };
    let port =
        IngressPort { service, published: published.clone(), replicas: replicas.iter().copied().collect() };
    let table = IngressTable { ports: [(published.at, Arc::new(port))].into(), ..IngressTable::default() };
    node.ingress.serve(Arc::new(table)).await.unwrap();
}

#[tokio::test]
async fn connections_reach_a_replica_that_answers_from_where_they_may_come() {
    let (node, db, gone) = (Node::new(), Replica::start("db", 99).await, Replica::start("gone", 99).await);
    let (mut published, replicas) = (free(Protocol::Tcp), [gone.address, db.address]);
    gone.stop().await;
    let port = published.at.number.get();
    let answer = async |address: &str| {
        let mut stream = TcpStream::connect((address, port)).await.ok()?;
        stream.write_all(b"HELLO\r\n\r\n").await.ok()?;
        // The replica still answers a client that has said all.
        stream.shutdown().await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        answer.ends_with("db: HELLO ").then_some(())
    };
    publish(&node, &published, &replicas).await;
    for _ in 0..4 {
        assert_eq!(answer("127.0.0.2").await, Some(()));
    }
    assert!(
        TcpStream::connect(("127.0.0.1", node.ports[&Scheme::Http])).await.is_err(),
        "there is no website"
    );
    assert_eq!(node.ingress.open_requests(&[db.address].into()), 1, "it may still get connections");

    published.loopback = true;
    publish(&node, &published, &replicas).await;
    assert_eq!((answer("127.0.0.1").await, answer("127.0.0.2").await), (Some(()), None));
    let only = |addresses: &[&str]| PublishedPort {
        loopback: false,
        addresses: addresses.iter().map(|it| it.parse().unwrap()).collect(),
        ..published.clone()
    };
    publish(&node, &only(&["127.0.0.2", "127.0.0.3", "192.0.2.1"]), &replicas).await;
    let answers = [answer("127.0.0.1").await, answer("127.0.0.2").await, answer("127.0.0.3").await];
    assert_eq!((answers, node.ingress.ports().await[0].lacks_address), ([None, Some(()), Some(())], false));
    publish(&node, &only(&["192.0.2.1"]), &replicas).await;
    assert!(node.ingress.ports().await[0].lacks_address);
    published.allow_networks = vec!["192.0.2.0/24".parse().unwrap()];
    publish(&node, &published, &replicas).await;
    assert_eq!(answer("127.0.0.1").await, None);
    node.serve(&[]).await;
    TcpStream::connect(("127.0.0.1", port)).await.unwrap_err();
}

#[tokio::test]
async fn datagrams_stay_with_one_replica_and_answers_come_from_the_address_that_was_asked() {
    let echo = async |name: u8| {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let SocketAddr::V4(address) = socket.local_addr().unwrap() else { panic!("it is IPv4") };
        tokio::spawn(async move {
            let mut datagram = [0; 2];
            while let Ok((_, from)) = socket.recv_from(&mut datagram).await {
                socket.send_to(&[datagram[0], name], from).await.unwrap();
            }
        });
        address
    };
    let (node, published, replicas) = (Node::new(), free(Protocol::Udp), [echo(0).await, echo(1).await]);
    publish(&node, &published, &replicas).await;
    let client = async |address: &str| {
        // A connected socket takes nothing from another address.
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.connect((address, published.at.number.get())).await.unwrap();
        socket
    };
    let replica_of = async |client: &UdpSocket, number: u8| {
        client.send(&[number]).await.unwrap();
        let mut answer = [0; 2];
        client.recv(&mut answer).await.unwrap();
        assert_eq!(answer[0], number);
        usize::from(answer[1])
    };
    let (one, two) = (client("127.0.0.2").await, client("127.0.0.3").await);
    let first = replica_of(&one, 0).await;
    for number in 1..5 {
        assert_eq!(
            (replica_of(&one, number).await, replica_of(&two, 100 + number).await),
            (first, 1 - first)
        );
    }
    publish(&node, &published, &[replicas[1 - first]]).await;
    assert_eq!(replica_of(&one, 9).await, 1 - first);

    for round in 10..30 {
        node.serve(&[]).await;
        let released = async {
            while UdpSocket::bind(("0.0.0.0", published.at.number.get())).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), released).await.expect("the port is released");
        publish(&node, &published, &replicas).await;
        replica_of(&one, round).await;
    }
}

#[tokio::test]
async fn every_taken_port_is_reported_until_it_is_free() {
    let node = Node::new();
    let mut table = IngressTable::default();
    let mut holders = vec![];
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let published = free(protocol);
        holders.push(
            sockets::open(published.at.number.get(), protocol, ListenAt::Loopback, &Timings::default())
                .unwrap(),
        );
        let service = Workload { project: "shop".parse().unwrap(), name: "db".parse().unwrap() };
        table.ports.insert(published.at, Arc::new(IngressPort { service, published, replicas: [].into() }));
    }
    node.ingress.serve(Arc::new(table)).await.unwrap_err();
    let failures =
        async || node.ingress.ports().await.into_iter().map(|port| port.failure).collect::<Vec<_>>();
    let holder = format!("(pid {})", std::process::id());
    let taken = failures().await;
    assert_eq!(taken.iter().flatten().filter(|reason| reason.ends_with(&holder)).count(), 2, "{taken:?}");
    drop(holders);
    assert_eq!(failures().await, [None, None]);
}

#[tokio::test]
async fn each_request_on_port_80_reaches_the_owner_of_its_host() {
    let node = Node::new();
    let web = Replica::start("web", 99).await;
    let own = Replica::start("own", 99).await;
    let at = Scheme::Http.node_port();
    let serve = async |routes: IngressTable, published: PublishedPort| {
        let service = Workload { project: "blog".parse().unwrap(), name: "proxy".parse().unwrap() };
        let port = Arc::new(IngressPort { service, published, replicas: [own.address].into() });
        node.ingress.serve(Arc::new(IngressTable { ports: [(at, port)].into(), ..routes })).await.unwrap();
    };
    let get = |host: &str| format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
    let open = PublishedPort::new(at, at.number);
    let routes = table(&[("web.test", "/", &[&web])]);

    serve(IngressTable::default(), open.clone()).await;
    let mut early = BufReader::new(node.connect(Scheme::Http).await);
    assert!(ask(&mut early, &get("web.test")).await.2.starts_with("own"));
    serve(routes.clone(), open.clone()).await;
    assert_eq!(early.read(&mut [0]).await.unwrap(), 0, "the first route ends a relayed connection");

    for order in [["own", "web", "own"], ["web", "own", "web"]] {
        let mut stream = BufReader::new(node.connect(Scheme::Http).await);
        for name in order {
            assert!(ask(&mut stream, &get(&format!("{name}.test"))).await.2.starts_with(name), "{order:?}");
        }
        let head = "GET /head HTTP/1.1\r\nHost: own.test\r\nX-Forwarded-For: 192.0.2.7\r\n\r\n";
        assert_eq!(ask(&mut stream, head).await.2, head.to_ascii_lowercase());
    }

    let mut balancer = BufReader::new(node.connect(Scheme::Http).await);
    assert_eq!(ask(&mut balancer, "OPTIONS /.well-known/mill/health HTTP/1.0\r\n\r\n").await.2, "ok\n");

    serve(routes, PublishedPort { allow_networks: vec!["192.0.2.0/24".parse().unwrap()], ..open }).await;
    assert_eq!(node.get("own.test", "/").await.0, 404);
}
