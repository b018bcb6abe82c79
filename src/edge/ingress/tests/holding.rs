//! Tests requests and connections that arrive while a service has no reachable replica.

use super::published::{free, publish};
use super::*;

const POST: &str = "POST /admin HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 5\r\n\r\nhello";

/// Sends a request, and runs `then` once the request is held. Returns the response's status and body.
async fn post_held(node: &Node, stream: TcpStream, then: impl Future<Output = ()>) -> (u16, String) {
    let mut stream = BufReader::new(stream);
    let release = async {
        while node.ingress.0.shared.site.load().holds.count() == 0 {
            tokio::task::yield_now().await;
        }
        then.await;
    };
    let both = futures::future::join(ask(&mut stream, POST), release);
    let ((status, _, body), ()) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();
    (status, body)
}

#[tokio::test]
async fn request_waits_for_the_next_replica_unless_its_route_changes() {
    let node = Node::with(Timings::default());
    let web = Replica::start("web", 99).await;
    let same = table(&[("shop.test", "/", &[&web])]);
    let split = table(&[("shop.test", "/", &[&web]), ("shop.test", "/admin", &[&web])]);
    for (next, expected) in [(same, 200), (split, 503)] {
        node.serve(&[("shop.test", "/", &[&web])]).await;
        node.serve(&[("shop.test", "/", &[])]).await;
        let update = async { node.ingress.serve(Arc::new(next)).await.unwrap() };
        let (status, body) = post_held(&node, node.connect(Scheme::Http).await, update).await;
        assert_eq!(status, expected);
        assert_eq!(body.ends_with("hello"), expected == 200, "{body}");
    }
}

#[tokio::test]
async fn connection_waits_for_a_replica_that_restarts() {
    let node = Node::with(Timings::default());
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let published = free(Protocol::Tcp);
    publish(&node, &published, &[socket.local_addr().unwrap().to_string().parse().unwrap()]).await;
    let restart = async {
        let (stream, _) = socket.listen(1).unwrap().accept().await.unwrap();
        serve(BufReader::new(stream), "db", 1).await;
    };
    let stream = TcpStream::connect(("127.0.0.1", published.at.number.get())).await.unwrap();
    assert_eq!(post_held(&node, stream, restart).await.1, "db: POST /admin HTTP/1.1 hello");
}

#[tokio::test]
async fn service_without_a_recent_replica_holds_nothing() {
    let web = Replica::start("web", 99).await;
    let empty = table(&[("shop.test", "/", &[])]);
    let service = &empty.paths().next().unwrap().service;
    let never = holds::Holds::new(&empty, &holds::Holds::default());
    assert!(never.acquire(service, Duration::MAX).is_none());
    let serving = holds::Holds::new(&table(&[("shop.test", "/", &[&web])]), &never);
    let stopped = holds::Holds::new(&empty, &serving);
    assert!(stopped.acquire(service, Duration::MAX).is_some());
    assert!(stopped.acquire(service, Duration::ZERO).is_none());
}
