//! The table of routes is what is served: all of it and nothing else.

use std::collections::BTreeSet;

use mill_api::table;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::test_api::TestApi;
use super::world::World;
use crate::resources::router;

async fn answer(room: &TestApi, method: &str, path: &str) -> String {
    let mut stream = UnixStream::connect(room.socket()).await.unwrap();
    let head =
        format!("{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = vec![];
    stream.read_to_end(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn unknown_paths_and_methods_are_refused_in_words_and_head_has_no_body() {
    let room = TestApi::new(World::new()).await;
    let text = answer(&room, "HEAD", "/v1/nodes").await;
    assert!(text.starts_with("HTTP/1.1 200 ") && text.ends_with("\r\n\r\n"), "{text}");
    assert!(text.contains("content-length: ") && !text.contains("content-length: 0"), "{text}");
    let text = answer(&room, "GET", "/v1/statsu").await;
    assert!(text.contains("there is no route"), "what isn't served says so: {text}");
    let text = answer(&room, "DELETE", "/v1/status").await;
    assert!(text.starts_with("HTTP/1.1 405 ") && text.contains("doesn't take"), "{text}");
    assert!(text.contains("\r\nallow: GET, HEAD\r\n"), "another method says which it takes: {text}");
}

#[test]
fn router_has_a_handler_for_each_route_of_the_table_and_no_other() {
    let declared: BTreeSet<_> = table::routes().map(|route| (route.method, route.path)).collect();
    assert_eq!(router().routes().collect::<BTreeSet<_>>(), declared);
}
