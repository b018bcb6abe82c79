//! Visitors and replicas that are slow, old or unusual.

use super::*;

#[tokio::test]
async fn unread_upload_holds_no_other_visitor_up() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut uploads = vec![];
    for _ in 0..4 {
        let mut upload = BufReader::new(node.connect(Scheme::Http).await);
        let begun = "POST /early HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 1000\r\n\r\nhello";
        assert_eq!(ask(&mut upload, begun).await.0, 401);
        uploads.push(upload);
    }
    for _ in 0..20 {
        assert_eq!(node.get("shop.test", "/").await.0, 200);
    }
}

#[tokio::test]
async fn request_without_a_customary_body_keeps_its_body() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let search =
        "GET /_search HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    for _ in 0..2 {
        assert_eq!(ask(&mut stream, search).await.2, "web: GET /_search HTTP/1.1 2\r\n{}\r\n0\r\n\r\n");
    }
}

#[tokio::test]
async fn visitor_who_owes_something_is_cut_and_one_who_waits_is_not() {
    let brief = Duration::from_millis(500);
    let timings = Timings { api_head_deadline: brief, visitor_upload_stalled: brief, ..Timings::default() };
    let (node, web) = (Node::with(timings), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web]), ("shop.test", "/ws", &[&web])]).await;
    let mut waiting = BufReader::new(node.connect(Scheme::Http).await);
    let socket = "GET /ws HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    assert_eq!(ask(&mut waiting, socket).await.0, 101);
    // A balancer keeps its unused connections for longer than a first request may take.
    let (mut idle, get) =
        (BufReader::new(node.connect(Scheme::Http).await), "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n");
    ask(&mut idle, get).await;
    for owing in
        ["", "GET / HTTP/1.1\r\nHo", "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 9\r\n\r\nhello"]
    {
        let mut stream = node.connect(Scheme::Http).await;
        stream.write_all(owing.as_bytes()).await.unwrap();
        let mut rest = vec![];
        let _ = stream.read_to_end(&mut rest).await;
        assert!(!rest.starts_with(b"HTTP/1.1 200"), "{owing:?}");
    }
    assert_eq!(ask(&mut idle, get).await.0, 200);
    waiting.write_all(b"hello\n").await.unwrap();
    let mut line = String::new();
    waiting.read_line(&mut line).await.unwrap();
    assert_eq!(line, "hello\n");
}

#[tokio::test]
async fn calls_beyond_the_streams_of_a_connection_get_another_one() {
    let calls = Arc::new(tokio::sync::Barrier::new(3));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
    let serving = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let calls = Arc::clone(&calls);
            let answer = hyper::service::service_fn(move |call: http::Request<_>| {
                let calls = Arc::clone(&calls);
                async move {
                    if call.uri().path() == "/together" {
                        // None is answered before all have come.
                        calls.wait().await;
                    }
                    Ok::<_, std::convert::Infallible>(http::Response::new(http_body_util::Empty::<
                        bytes::Bytes,
                    >::new()))
                }
            });
            let mut server = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
            server.max_concurrent_streams(1);
            tokio::spawn(server.serve_connection(hyper_util::rt::TokioIo::new(stream), answer));
        }
    });
    let node = Node::new();
    let grpc = Replica { address, serving };
    let mut table = table(&[("grpc.test", "/", &[&grpc])]);
    let path = table.hosts.get_mut("grpc.test").unwrap().paths.get_mut("/").unwrap();
    Arc::make_mut(path).route.h2c = true;
    node.ingress.serve(Arc::new(table)).await.unwrap();
    // The first call of each thread tells it the limit.
    let mut kept = vec![];
    for _ in 0..2 * INGRESS_THREADS_MAX {
        let mut stream = BufReader::new(node.connect(Scheme::Http).await);
        assert_eq!(ask(&mut stream, "GET / HTTP/1.1\r\nHost: grpc.test\r\n\r\n").await.0, 200);
        kept.push(stream);
    }
    let call = || node.get("grpc.test", "/together");
    let answers = futures::join!(call(), call(), call());
    assert_eq!((answers.0.0, answers.1.0, answers.2.0), (200, 200, 200));
}

#[tokio::test]
async fn old_and_odd_visitors_are_understood_or_told_why_not() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let long = format!(
        "GET / HTTP/1.1\r\nHost: shop.test\r\nCookie: {}\r\n\r\n",
        "x".repeat(INGRESS_HEAD_BYTES_MAX)
    );
    for (request, status, end) in [
        ("GET /parts HTTP/1.0\r\nHost: shop.test\r\n\r\n", "200", "\r\n\r\nhello"),
        ("GET / HTTP/1.1\r\nHost: shop.test\r\nUpgrade: websocket\r\nConnection: close\r\n\r\n", "403", "\n"),
        ("GET / HTTP/1.1\r\nHost: shop.test\r\nHost: blog.test\r\n\r\n", "400", ""),
        (&long, "431", ""),
    ] {
        let (mut reading, mut writing) = node.connect(Scheme::Http).await.into_split();
        // Who isn't heard to the end may not get to say everything.
        let writing = writing.write_all(request.as_bytes());
        let mut answer = vec![];
        let _ = futures::join!(writing, reading.read_to_end(&mut answer));
        let answer = String::from_utf8(answer).unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.ends_with(end), "{answer}");
    }
}

#[tokio::test]
async fn beginning_of_an_answer_does_not_wait_for_its_end() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
    let seen = Arc::new(tokio::sync::Notify::new());
    let serving = tokio::spawn({
        let seen = Arc::clone(&seen);
        async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n1").await.unwrap();
            seen.notified().await;
            stream.write_all(b"234").await.unwrap();
        }
    });
    let node = Node::new();
    node.serve(&[("shop.test", "/", &[&Replica { address, serving }])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    stream.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n").await.unwrap();
    while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
    assert_eq!(stream.read_u8().await.unwrap(), b'1');
    seen.notify_one();
    let mut rest = [0; 3];
    stream.read_exact(&mut rest).await.unwrap();
    assert_eq!(&rest, b"234");
}

#[tokio::test]
async fn heads_on_one_connection_do_not_add_up_to_the_limit() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let cookie = "x".repeat(INGRESS_HEAD_BYTES_MAX / 4);
    let request = format!("GET / HTTP/1.1\r\nHost: shop.test\r\nCookie: {cookie}\r\n\r\n");
    for number in 1..=8 {
        assert_eq!(ask(&mut stream, &request).await.0, 200, "request {number}");
    }
}

#[tokio::test]
async fn download_that_an_http2_visitor_does_not_take_ends() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
    let serving = tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        while stream.write_all(&[0; 4096]).await.is_ok() {}
    });
    let node = Node::with(Timings {
        api_stalled_after: Duration::from_millis(200),
        visitor_pause_max: Duration::ZERO,
        ..Timings::default()
    });
    let replica = Replica { address, serving };
    node.serve(&[("shop.test", "/", &[&replica])]).await;
    let stream = hyper_util::rt::TokioIo::new(node.connect(Scheme::Http).await);
    let opened = hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), stream).await;
    let (mut requests, connection) = opened.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://shop.test/").body(http_body_util::Empty::<bytes::Bytes>::new());
    let _unread = requests.send_request(request.unwrap()).await.unwrap();
    replica.serving.await.unwrap();
}

#[tokio::test]
async fn raw_quotes_and_brackets_are_escaped_in_the_query_but_not_in_a_body() {
    let node = Node::new();
    let web = Replica::start("web", 99).await;
    node.serve(&[("shop.test", "/", &[&web])]).await;
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let post = "POST /?q=\"<a>\" HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 7\r\n\r\nGET /?<";
    for _ in 0..200 {
        assert_eq!(ask(&mut stream, post).await.2, "web: POST /?q=%22%3Ca%3E%22 HTTP/1.1 GET /?<");
    }
}
