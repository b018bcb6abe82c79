//! Tests routes with `forward-auth`.

use mill_model::route::ForwardAuth;
use tokio::net::TcpListener;

use super::*;

/// Admits the cookie `session`, and sends others to a login with the request that it got.
async fn authenticate(listener: TcpListener) {
    loop {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        let verdict = if head.contains("session") {
            "200 OK\r\nRemote-User: ann\r\nSet-Cookie: session=new"
        } else {
            "302 Found\r\nLocation: /login"
        };
        let response = format!("HTTP/1.1 {verdict}\r\nContent-Length: {}\r\n\r\n{head}", head.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn only_requests_that_the_service_admits_pass_and_with_its_identity() {
    let node = Node::new();
    let web = Replica::start("web", 99).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut table = table(&[("shop.test", "/", &[&web])]);
    let path = Arc::make_mut(table.hosts.get_mut("shop.test").unwrap().paths.get_mut("/").unwrap());
    path.auth_replicas = [listener.local_addr().unwrap().to_string().parse().unwrap()].into();
    path.route.rules.forward_auth =
        ForwardAuth::new("http://auth/check", vec!["remote-user".to_owned(), "remote-groups".to_owned()]);
    node.ingress.serve(Arc::new(table)).await.unwrap();
    let service = tokio::spawn(authenticate(listener));

    let send = async |line: &str, cookie: &str| {
        let claims =
            "Remote-User: forged\r\nRemote_Groups: forged\r\nX-Forwarded-Uri: /open\r\nX-Original-URL: /open";
        let request = format!(
            "{line} HTTP/1.1\r\nHost: shop.test\r\nCookie: {cookie}\r\n{claims}\r\nContent-Length: 2\r\n\r\nhi"
        );
        let (status, head, body) = ask(&mut BufReader::new(node.connect(Scheme::Http).await), &request).await;
        (status, (head + &body).to_ascii_lowercase())
    };
    let (status, refused) = send("POST /a?b", "other").await;
    assert!(status == 302 && !refused.contains("/open"), "{refused}");
    for line in [
        "location: /login",
        "get /check ",
        "x-forwarded-method: post",
        "x-forwarded-uri: /a?b",
        "x-forwarded-host: shop.test",
    ] {
        assert!(refused.contains(line), "{line}: {refused}");
    }

    assert!(send("POST /a", "session").await.1.ends_with("web: post /a http/1.1 hi"));
    let (_, passed) = send("GET /head", "session").await;
    assert!(
        passed.contains("remote-user: ann") && passed.contains("session=new") && !passed.contains("forged"),
        "{passed}"
    );

    service.abort();
    service.await.unwrap_err();
    assert_eq!(send("GET /", "session").await.0, 503);
}

#[tokio::test]
async fn open_route_of_a_guarded_service_passes_credentials_but_no_identity() {
    let node = Node::new();
    let web = Replica::start("web", 99).await;
    let mut table = table(&[("shop.test", "/", &[&web]), ("api.test", "/", &[&web])]);
    let path = Arc::make_mut(table.hosts.get_mut("shop.test").unwrap().paths.get_mut("/").unwrap());
    path.route.rules.forward_auth =
        ForwardAuth::new("http://auth/", vec!["remote-user".to_owned(), "authorization".to_owned()]);
    node.ingress.serve(Arc::new(table)).await.unwrap();

    let request = "GET /head HTTP/1.1\r\nHost: api.test\r\nAuthorization: Bearer own\r\nRemote-User: forged\r\n\
        Remote.User: forged\r\nREMOTE_USER: forged\r\nX.Forwarded.For: forged\r\n\r\n";
    let (status, _, received) = ask(&mut BufReader::new(node.connect(Scheme::Http).await), request).await;
    assert!(status == 200 && received.contains("bearer own") && !received.contains("forged"), "{received}");
}
