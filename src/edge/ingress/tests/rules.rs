//! Rules of routes.

use std::io::Read as _;

use mill_model::Bytes;
use mill_model::ingress::SealedSecret;
use mill_model::route::{HeaderRule, RateLimit, Redirect, RouteRules};

use super::*;

/// The login of `ann` with the password `secret`.
const ANN: &str = "Authorization: Basic YW5uOnNlY3JldA==\r\n";

/// Serves `shop.test/`, and `shop.test/app` with rules. A secret that they name has `users`.
async fn serve_with(
    node: &Node,
    replicas: &[&Replica],
    rules: RouteRules,
    users: &str,
) -> Result<(), IngressError> {
    let mut table = table(&[("shop.test", "/", replicas), ("shop.test", "/app", replicas)]);
    table.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    table.acme_thumbprint = Some("thumb".to_owned());
    let path = Arc::make_mut(table.hosts.get_mut("shop.test").unwrap().paths.get_mut("/app").unwrap());
    let value =
        ClusterSeal::of_home(node.home.path()).seal("shop/users", &SecretBox::new(users.into())).unwrap();
    path.users = rules
        .basic_auth
        .is_some()
        .then(|| SealedSecret { label: "shop/users".to_owned(), value: value.into() });
    path.route.rules = rules;
    node.ingress.serve(Arc::new(table)).await
}

async fn site(rules: RouteRules) -> (Node, Replica) {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    serve_with(&node, &[&web], rules, "ann:secret").await.unwrap();
    (node, web)
}

/// The status, the head in lower case, and the body.
async fn get(node: &Node, path: &str, headers: &str) -> (u16, String, String) {
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    let (status, head, body) =
        ask(&mut stream, &format!("GET {path} HTTP/1.1\r\nHost: shop.test\r\n{headers}\r\n")).await;
    (status, head.to_ascii_lowercase(), body)
}

#[tokio::test]
async fn prefix_is_stripped_and_headers_are_replaced_in_both_directions() {
    let rule = |name: &str, value: &str| HeaderRule { name: name.to_owned(), value: value.to_owned() };
    let (node, _web) = site(RouteRules {
        strip_prefix: true,
        hsts: Some(Duration::from_secs(600)),
        request_headers: vec![rule("x-stage", "test"), rule("x-debug", "")],
        response_headers: vec![rule("x-frame-options", "deny"), rule("x-request-id", "")],
        ..RouteRules::default()
    })
    .await;
    for (path, own) in
        [("/app", "/"), ("/app?a=1", "/?a=1"), ("/app/a%20b/?c", "/a%20b/?c"), ("/apple", "/apple")]
    {
        assert_eq!(get(&node, path, "").await.2, format!("web: GET {own} HTTP/1.1 "));
    }
    let (_, head, seen) = get(&node, "/app/head", "X-Stage: mine\r\nX_Stage: mine\r\nX-Debug: 1\r\n").await;
    assert!(seen.contains("x-stage: test\r\n") && seen.contains("x-forwarded-prefix: /app\r\n"), "{seen}");
    assert!(!seen.contains("mine") && !seen.contains("x-debug"), "{seen}");
    assert!(
        head.contains("x-frame-options: deny") && !head.contains("x-request-id") && !head.contains("strict-"),
        "{head}"
    );
    let (_, head, _) = get(&node, "/app", "X-Forwarded-Proto: https\r\n").await;
    assert!(head.contains("strict-transport-security: max-age=600\r\n"), "{head}");
}

#[tokio::test]
async fn redirect_keeps_the_path_unless_it_has_one() {
    for (to, strip_prefix, permanent, status, location) in [
        ("https://new.test", false, false, 307, "https://new.test/app/x?y"),
        ("https://new.test", true, true, 308, "https://new.test/x?y"),
        ("https://new.test/", false, false, 307, "https://new.test/"),
        ("/other", true, false, 307, "/other"),
    ] {
        let (node, redirect) = (Node::new(), Some(Redirect { to: to.to_owned(), permanent }));
        serve_with(&node, &[], RouteRules { redirect, strip_prefix, ..RouteRules::default() }, "")
            .await
            .unwrap();
        let (answered, head, _) = get(&node, "/app/x?y", "").await;
        assert!(answered == status && head.contains(&format!("location: {location}\r\n")), "{head}");
    }
}

#[tokio::test]
async fn only_users_get_in_by_whichever_spelling_of_the_path() {
    let rules =
        RouteRules { basic_auth: Some("users".to_owned()), strip_prefix: true, ..RouteRules::default() };
    let (node, web) = site(rules.clone()).await;
    for wrong in ["", "Authorization: Basic YW5uOndyb25n\r\n", "Authorization: Bearer YW5uOnNlY3JldA==\r\n"] {
        let (status, head, _) = get(&node, "/app", wrong).await;
        assert!(status == 401 && head.contains("www-authenticate: basic realm=\"shop.test/app\""), "{head}");
    }
    let (_, _, seen) = get(&node, "/app/head", &format!("{ANN}X-Forwarded-User: root\r\n")).await;
    assert!(
        seen.contains("x-forwarded-user: ann\r\n")
            && !seen.contains("root")
            && !seen.contains("authorization"),
        "{seen}"
    );
    for path in ["/%61pp", "/x/../app", "/APP/x"] {
        assert_eq!(get(&node, path, "").await.0, 400, "{path}");
    }
    assert_eq!(get(&node, "/.well-known/acme-challenge/../../app", "").await.2, "../../app.thumb");

    let error = serve_with(&node, &[&web], rules, "no list").await.unwrap_err();
    assert_eq!(error.to_string(), "shop.test/app refuses all requests, because its users aren't known");
    assert_eq!((get(&node, "/app", ANN).await.0, get(&node, "/", "").await.0), (503, 200));
}

#[tokio::test]
async fn ambiguous_paths_are_refused_only_on_a_host_with_a_guarded_route() {
    let allow_networks = vec!["192.0.2.0/24".parse().unwrap()];
    let (guarded, _web) = site(RouteRules { allow_networks, ..RouteRules::default() }).await;
    let (open, _open_web) = site(RouteRules::default()).await;
    for path in [
        "/a%5cb/../app/page",
        "/a%2fb/%2e%2E/app",
        "/a%5cb/..;x/app",
        "/a%5c..%5cb",
        "/app/../x",
        "/;a%2fb/app",
    ] {
        assert_eq!(get(&guarded, path, "").await.0, 400, "{path}");
        assert_eq!(get(&open, path, "").await.0, 200, "{path}");
    }
    for path in ["/v1..v2", "/.../x", "/a?next=/../app", "/a;b/app"] {
        assert_eq!(get(&guarded, path, "").await.0, 200, "{path}");
    }
}

#[tokio::test]
async fn clients_are_held_to_networks_and_rates_also_behind_a_proxy() {
    let rate_limit = Some(RateLimit { requests: 2.try_into().unwrap(), per: Duration::from_secs(3600) });
    let (node, _web) = site(RouteRules {
        allow_networks: vec!["192.0.2.0/24".parse().unwrap()],
        rate_limit,
        ..RouteRules::default()
    })
    .await;
    let mut statuses = vec![];
    for client in ["198.51.100.1", "192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.1"] {
        let (status, head, _) = get(&node, "/app", &format!("X-Forwarded-For: {client}\r\n")).await;
        assert_eq!(head.contains("retry-after: "), status == 429, "{head}");
        statuses.push(status);
    }
    assert_eq!(statuses, [403, 200, 200, 200, 429]);
    assert_eq!(node.ingress.traffic().routes["shop.test/app"].responses, [0, 3, 0, 2, 0]);

    let (_, head, page) = get(&node, "/app", "Accept: text/html,*/*\r\n").await;
    let id = head.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap();
    assert!(
        head.contains("content-type: text/html") && page.contains(&format!("<code>{id}</code>")),
        "{page}"
    );
}

#[tokio::test]
async fn silent_replica_and_large_upload_are_answered_by_the_ingress() {
    let (node, hung) = (Node::new(), Replica::start("hung", 99).await);
    let rules = RouteRules { timeout: Some(Duration::from_millis(20)), ..RouteRules::default() };
    serve_with(&node, &[&hung], rules, "").await.unwrap();
    assert_eq!(get(&node, "/app", "").await.0, 504);

    let (node, _web) = site(RouteRules { max_body: Some(Bytes(5)), ..RouteRules::default() }).await;
    for (rest, status) in [
        ("Content-Length: 5\r\n\r\nhello", 200),
        ("Content-Length: 6\r\nExpect: 100-continue\r\n\r\n", 413),
        ("Transfer-Encoding: chunked\r\n\r\n3\r\nhel\r\n3\r\nlo!\r\n0\r\n\r\n", 413),
    ] {
        let mut stream = BufReader::new(node.connect(Scheme::Http).await);
        assert_eq!(
            ask(&mut stream, &format!("POST /app HTTP/1.1\r\nHost: shop.test\r\n{rest}")).await.0,
            status,
            "{rest}"
        );
    }
}

#[tokio::test]
async fn cookie_keeps_a_visitor_with_one_replica_while_that_answers() {
    let (node, one, two) = (Node::new(), Replica::start("one", 99).await, Replica::start("two", 99).await);
    serve_with(&node, &[&one, &two], RouteRules { sticky: true, ..RouteRules::default() }, "").await.unwrap();
    let cookie = |head: &str| Some(head.split_once("set-cookie: ")?.1.split(';').next()?.to_owned());
    let (_, head, first) = get(&node, "/app", "").await;
    let sent = format!("Cookie: a=b; {}\r\n", cookie(&head).unwrap());
    for _ in 0..10 {
        let (_, head, body) = get(&node, "/app", &sent).await;
        assert_eq!((cookie(&head), &body), (None, &first));
    }
    let _other = if first.starts_with("one") { (one.stop().await, two) } else { (two.stop().await, one) };
    let (status, head, _) = loop {
        // Connections that the replica has accepted go on.
        let answer = get(&node, "/app", &format!("{sent}Connection: close\r\n")).await;
        if answer.2 != first {
            break answer;
        }
    };
    assert!(status == 200 && cookie(&head).is_some_and(|new| !sent.contains(&new)), "{head}");
}

#[tokio::test]
async fn text_is_compressed_part_by_part_for_those_who_take_it() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let SocketAddr::V4(address) = listener.local_addr().unwrap() else { panic!("it is IPv4") };
    let (node, replica) = (Node::new(), Replica { address, serving: tokio::spawn(async {}) });
    serve_with(&node, &[&replica], RouteRules { compress: true, ..RouteRules::default() }, "").await.unwrap();
    let half = "text ".repeat(200);
    for (accepted, kind, is_compressed) in [
        ("br, gzip", "application/json", true),
        ("gzip;q=0", "text/html", false),
        ("gzip", "image/png", false),
    ] {
        let mut visitor = BufReader::new(node.connect(Scheme::Http).await);
        let request = format!("GET /app HTTP/1.1\r\nHost: shop.test\r\nAccept-Encoding: {accepted}\r\n\r\n");
        visitor.write_all(request.as_bytes()).await.unwrap();
        let (mut program, _) = listener.accept().await.unwrap();
        program.read_u8().await.unwrap();
        let head = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\netag: \"a\"\r\ncontent-type: {kind}\r\ncontent-length: 2000"
        );
        program.write_all(format!("{head}\r\n\r\n{half}").as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            visitor.read_line(&mut head).await.unwrap();
        }
        let head = head.to_ascii_lowercase();
        assert_eq!(
            head.contains("content-encoding: gzip") && head.contains("etag: \"a-mill-gzip\""),
            is_compressed,
            "{head}"
        );
        assert_eq!(head.contains("vary: accept-encoding"), kind != "image/png", "{head}");
        if !is_compressed {
            continue;
        }
        let mut packed = chunk(&mut visitor).await;
        let mut so_far = vec![0; half.len()];
        flate2::read::GzDecoder::new(packed.as_slice()).read_exact(&mut so_far).unwrap();
        program.write_all(half.as_bytes()).await.unwrap();
        while let next @ [_, ..] = chunk(&mut visitor).await.as_slice() {
            packed.extend(next);
        }
        assert_eq!(
            io::read_to_string(flate2::read::GzDecoder::new(packed.as_slice())).unwrap(),
            half.repeat(2)
        );
    }
}

async fn chunk(stream: &mut BufReader<TcpStream>) -> Vec<u8> {
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    let mut chunk = vec![0; usize::from_str_radix(line.trim(), 16).unwrap() + "\r\n".len()];
    stream.read_exact(&mut chunk).await.unwrap();
    chunk.truncate(chunk.len() - "\r\n".len());
    chunk
}

#[tokio::test]
async fn route_for_any_host_serves_addresses_and_requests_without_a_host() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    node.serve(&[("*", "/", &[&web])]).await;
    for host in ["10.0.0.1", "[::1]:80", "whatever.test"] {
        assert_eq!(node.get(host, "/").await.0, 200, "{host}");
    }
    let mut stream = BufReader::new(node.connect(Scheme::Http).await);
    assert_eq!(ask(&mut stream, "GET / HTTP/1.0\r\n\r\n").await.0, 200);
}

#[tokio::test]
async fn maintenance_page_replaces_a_project_except_for_allowed_clients_and_challenges() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    let serve = async |page: Option<&str>| {
        let mut table = table(&[("shop.test", "/", &[&web])]);
        table.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
        table.acme_thumbprint = Some("thumb".to_owned());
        let project = table.paths().next().unwrap().service.project.clone();
        let maintenance = mill_model::maintenance::Maintenance {
            message: Some("<b>Back & soon".to_owned()),
            page: page.map(str::to_owned),
            allow_networks: vec!["192.0.2.0/24".parse().unwrap()],
        };
        table.maintenance.insert(project, Arc::new(maintenance));
        node.ingress.serve(Arc::new(table)).await.unwrap();
    };
    serve(None).await;
    let (status, head, body) = get(&node, "/cart", "").await;
    assert_eq!((status, body.as_str()), (503, "<b>Back & soon\n"));
    assert!(
        head.contains("retry-after: 60\r\n") && head.contains("text/plain") && head.contains("no-store"),
        "{head}"
    );
    assert!(get(&node, "/", "Accept: text/html\r\n").await.2.contains(">&lt;b>Back &amp; soon<"));
    assert_eq!(get(&node, "/", "X-Forwarded-For: 192.0.2.7\r\n").await.0, 200);
    assert_eq!(get(&node, "/.well-known/acme-challenge/token", "").await.2, "token.thumb");
    serve(Some("<h1>Own</h1>")).await;
    assert_eq!(get(&node, "/", "Accept: text/html\r\n").await.2, "<h1>Own</h1>");
}
