//! One ingress retires, and the next one takes its ports.

use futures::FutureExt as _;

use super::*;

#[tokio::test]
async fn retired_ingress_serves_its_connections_and_leaves_new_ones_to_the_next() {
    let (node, old, new) = (Node::new(), Replica::start("old", 99).await, Replica::start("new", 99).await);
    node.serve(&[("shop.test", "/", &[&old]), ("shop.test", "/ws", &[&old])]).await;
    let get = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n";
    let connect = async || BufReader::new(node.connect(Scheme::Http).await);
    let (mut busy, mut idle, mut upload, mut socket) =
        (connect().await, connect().await, connect().await, connect().await);
    let begun = "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n";
    assert_eq!(ask(&mut upload, begun).await.0, 100);
    let upgrade = "GET /ws HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    assert_eq!(ask(&mut socket, upgrade).await.0, 101);
    ask(&mut idle, get).await;
    ask(&mut busy, get).await;

    node.ingress.retire();
    while !ask(&mut busy, get).await.1.to_ascii_lowercase().contains("connection: close") {}
    assert_eq!(idle.read(&mut [0]).await.unwrap_or(0), 0, "an unused connection is closed");
    let mut waiting = connect().await;
    let next = HttpIngress::on(
        node.ports.clone(),
        ClusterSeal::of_home(node.home.path()),
        node.sockets.clone(),
        Arc::default(),
    );
    next.serve(Arc::new(table(&[("shop.test", "/", &[&new])]))).await.unwrap();
    assert_eq!(ask(&mut waiting, get).await.2, "new: GET / HTTP/1.1 ");

    let mut answered = std::pin::pin!(node.ingress.until_answered());
    assert!((&mut answered).now_or_never().is_none());
    assert_eq!(ask(&mut upload, "hi").await.2, "old: POST / HTTP/1.1 hi");
    answered.await;
    socket.write_all(b"hello\n").await.unwrap();
    let mut line = String::new();
    socket.read_line(&mut line).await.unwrap();
    assert_eq!(line, "hello\n", "a WebSocket isn't waited for, and goes on");
    node.ingress.until_deserted().await;
}
