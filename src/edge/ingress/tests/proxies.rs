//! Visitors who come by way of a proxy.

use proxy_header::{ProxiedAddress, ProxyHeader};

use super::*;

const CLAIMS: &str =
    "X-Forwarded-For: 10.9.9.9, 192.0.2.7\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Prefix: /shop\r\n";

fn request(headers: &str) -> String {
    format!("GET /head HTTP/1.1\r\nHost: shop.test\r\n{headers}\r\n")
}

/// Serves a site with a certificate, so that HTTP is redirected.
async fn serve(node: &Node, web: &Replica, trusted: &str) -> CertificateDer<'static> {
    let mut table = table(&[("shop.test", "/", &[web])]);
    let made = rcgen::generate_simple_self_signed(vec!["shop.test".to_owned()]).unwrap();
    table.hosts.get_mut("shop.test").unwrap().certificate = node.seal(&made.signing_key, made.cert.pem());
    table.trusted_proxies = vec![trusted.parse().unwrap()];
    node.ingress.serve(Arc::new(table)).await.unwrap();
    made.cert.der().clone()
}

#[tokio::test]
async fn only_a_trusted_proxy_is_believed_that_its_visitor_came_by_https() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    let send =
        async |request: String| ask(&mut BufReader::new(node.connect(Scheme::Http).await), &request).await;
    let by_header = format!("PROXY TCP4 192.0.2.8 192.0.2.1 5000 443\r\n{}", request(CLAIMS));
    serve(&node, &web, "10.0.0.0/8").await;
    let (status, _, page) = send(request(CLAIMS)).await;
    assert!(status == 508 && page.contains("trusted-proxies"), "{status} {page}");
    assert_eq!(send(by_header.clone()).await.0, 400);

    serve(&node, &web, "127.0.0.0/8").await;
    assert_eq!(send(request("X-Forwarded-Proto: http\r\n")).await.0, 308);
    let seen = send(request(CLAIMS)).await.2;
    for line in ["-for: 192.0.2.7", "x-real-ip: 192.0.2.7", "-proto: https", "-port: 443", "-prefix: /shop"] {
        assert!(seen.contains(&format!("{line}\r\n")), "{line} in {seen}");
    }
    // Behind the PROXY header the visitor speaks, not the proxy.
    let seen = send(by_header).await.2;
    assert!(
        seen.contains("-for: 192.0.2.8\r\n") && seen.contains("-proto: https") && !seen.contains("-prefix"),
        "{seen}"
    );
}

#[tokio::test]
async fn proxy_header_may_come_in_parts_and_before_tls() {
    let (node, web) = (Node::new(), Replica::start("web", 99).await);
    let trust = serve(&node, &web, "127.0.0.1/32").await;
    let ends =
        ProxiedAddress::stream("[2001:db8::7]:5000".parse().unwrap(), "[2001:db8::1]:8443".parse().unwrap());
    let mut header = vec![];
    ProxyHeader::with_address(ends).encode_v2(&mut header).unwrap();
    let mut stream = node.connect(Scheme::Https).await;
    stream.write_all(&header[..5]).await.unwrap();
    // Meanwhile the ingress sees the first part.
    assert_eq!(node.get("shop.test", "/").await.0, 308);
    stream.write_all(&header[5..]).await.unwrap();
    let mut stream = BufReader::new(handshake(trust, "shop.test", stream).await.unwrap());
    let seen = ask(&mut stream, &request("")).await.2;
    assert!(seen.contains("-for: 2001:db8::7\r\n") && seen.contains("-port: 8443\r\n"), "{seen}");
}

#[tokio::test]
async fn client_address_of_a_cdn_passes_only_from_a_trusted_proxy() {
    let node = Node::new();
    let web = Replica::start("web", 99).await;
    for (trusted, passes) in [("10.0.0.0/8", false), ("127.0.0.0/8", true)] {
        let table = IngressTable {
            trusted_proxies: vec![trusted.parse().unwrap()],
            ..table(&[("shop.test", "/", &[&web])])
        };
        node.ingress.serve(Arc::new(table)).await.unwrap();
        let mut stream = BufReader::new(node.connect(Scheme::Http).await);
        let seen = ask(&mut stream, &request("CF-Connecting-IP: 192.0.2.7\r\n")).await.2;
        assert_eq!(seen.contains("cf-connecting-ip"), passes, "{seen}");
    }
}

#[tokio::test]
async fn health_path_answers_for_any_host_until_the_node_is_drained() {
    let node = Node::new();
    for (is_draining, status) in [(false, 200), (true, 503)] {
        node.ingress
            .serve(Arc::new(IngressTable { is_draining, ..table(&[("shop.test", "/", &[])]) }))
            .await
            .unwrap();
        assert_eq!(node.get("10.0.0.1", "/.well-known/mill/health").await.0, status);
    }
}
