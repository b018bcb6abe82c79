//! Tests clients and replicas that are slow, but make progress.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::timeout;

use super::*;

/// Stands for each timeout of the ingress.
const BRIEF: Duration = Duration::from_millis(600);

/// More than the buffers of both sockets take.
const LARGE: usize = 32 << 20;

const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n";

/// Starts a replica that runs `respond` for each connection, after the head of its first request.
async fn replica<F>(respond: impl Fn(BufReader<TcpStream>, String) -> F + Send + 'static) -> Replica
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
    let serving = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            tokio::spawn(respond(stream, head));
        }
    });
    Replica { address, serving }
}

/// Serves one large response, and reports for each connection whether the replica could send all of it.
async fn download(pause_max: Duration) -> (Node, Replica, tokio::sync::mpsc::Receiver<bool>) {
    let (report, results) = tokio::sync::mpsc::channel(4);
    let web = replica(move |mut stream, _| {
        let report = report.clone();
        async move {
            let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {LARGE}\r\n\r\n");
            let sent = stream.write_all(&[head.into_bytes(), vec![0; LARGE]].concat()).await;
            report.send(sent.is_ok()).await.unwrap();
        }
    })
    .await;
    let node =
        Node::with(Timings { api_stalled_after: BRIEF, visitor_pause_max: pause_max, ..Timings::default() });
    node.serve(&[("shop.test", "/", &[&web])]).await;
    (node, web, results)
}

async fn http2(node: &Node) -> SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(node.connect(Scheme::Http).await);
    let (requests, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    requests
}

#[tokio::test]
async fn acknowledged_bytes_keep_a_download_alive_and_silence_ends_it() {
    let (node, _web, mut results) = download(Duration::ZERO).await;
    // A small buffer reopens its window in small steps.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8 << 10).unwrap();
    let mut stream = socket.connect((Ipv4Addr::LOCALHOST, node.ports[&Scheme::Http]).into()).await.unwrap();
    stream.write_all(GET).await.unwrap();
    for _ in 0..60 {
        stream.read_exact(&mut [0; 4096]).await.unwrap();
        assert!(timeout(BRIEF / 20, results.recv()).await.is_err(), "the download has ended");
    }
    assert_eq!(results.recv().await, Some(false));
}

#[tokio::test]
async fn client_that_has_filled_its_buffer_may_pause() {
    let (node, _web, mut results) = download(Duration::from_secs(60)).await;
    let mut plain = node.connect(Scheme::Http).await;
    plain.write_all(GET).await.unwrap();
    plain.read_exact(&mut vec![0; 1 << 20]).await.unwrap();
    let request = http::Request::get("http://shop.test/").body(Full::default()).unwrap();
    let multiplexed = http2(&node).await.send_request(request).await.unwrap();
    assert!(timeout(BRIEF * 3, results.recv()).await.is_err(), "a download has ended");

    plain.read_exact(&mut vec![0; LARGE - (1 << 20)]).await.unwrap();
    assert_eq!(multiplexed.collect().await.unwrap().to_bytes().len(), LARGE);
    assert_eq!([results.recv().await, results.recv().await], [Some(true); 2]);
}

#[tokio::test]
async fn http2_upload_waits_for_its_replica_and_holds_up_no_other() {
    let gate = Arc::new(tokio::sync::Notify::new());
    let web = replica({
        let gate = Arc::clone(&gate);
        move |mut stream, head| {
            let gate = Arc::clone(&gate);
            async move {
                if head.contains("/waits") {
                    gate.notified().await;
                }
                read_body(&mut stream, &head).await.unwrap();
                stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.unwrap();
            }
        }
    })
    .await;
    let node =
        Node::with(Timings { api_head_deadline: BRIEF, visitor_upload_stalled: BRIEF, ..Timings::default() });
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut requests = http2(&node).await;
    let mut upload = |path: &str, size: usize| {
        let request = http::Request::post(format!("http://shop.test/{path}")).body(vec![0; size].into());
        requests.send_request(request.unwrap())
    };

    let mut waiting = Box::pin(upload("waits", LARGE));
    assert!(timeout(BRIEF * 3, &mut waiting).await.is_err(), "the upload has ended");
    assert_eq!(upload("other", 2 << 20).await.unwrap().status(), 204);
    gate.notify_one();
    assert_eq!(waiting.await.unwrap().status(), 204);
}

#[tokio::test]
async fn http2_upload_without_a_length_ends_once() {
    let (report, mut bodies) = tokio::sync::mpsc::channel(1);
    let web = replica(move |mut stream, head| {
        let report = report.clone();
        async move {
            let mut body = read_body(&mut stream, &head).await.unwrap();
            stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.unwrap();
            stream.read_to_string(&mut body).await.unwrap();
            report.send(body).await.unwrap();
        }
    })
    .await;
    let node = Node::new();
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let stream = TokioIo::new(node.connect(Scheme::Http).await);
    let (mut requests, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);

    let parts = futures::stream::iter([Ok::<_, io::Error>(hyper::body::Frame::data(Bytes::from("abc")))]);
    let request = http::Request::post("http://shop.test/").body(http_body_util::StreamBody::new(parts));
    assert_eq!(requests.send_request(request.unwrap()).await.unwrap().status(), 204);
    assert_eq!(bodies.recv().await.unwrap(), "3\r\nabc\r\n0\r\n\r\n");
}

#[tokio::test]
async fn client_that_reads_only_after_its_upload_gets_the_early_answer() {
    let web = replica(async |mut stream: BufReader<TcpStream>, _| {
        let answer = b"HTTP/1.1 413 Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(answer).await.unwrap();
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    })
    .await;
    let node = Node::new();
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let upload =
        format!("POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: {LARGE}\r\n\r\n{}", "x".repeat(LARGE));
    assert_eq!(ask(&mut stream, &upload).await.0, 413);
}

#[tokio::test]
async fn request_that_its_client_gives_up_counts_against_the_replica() {
    let web = replica(|stream, _| async move {
        let _open = stream;
        std::future::pending::<()>().await;
    })
    .await;
    let node = Node::new();
    node.serve(&[("shop.test", "/", &[&web])]).await;

    let mut stream = node.connect(Scheme::Http).await;
    stream.write_all(GET).await.unwrap();
    timeout(2 * BRIEF, stream.read_u8()).await.unwrap_err();
    drop(stream);

    let counted = async {
        while node.ingress.traffic().replicas.get(&web.address).is_none_or(|it| it.responses[4] == 0) {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(30), counted).await.unwrap();
}
