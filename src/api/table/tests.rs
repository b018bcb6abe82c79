use std::time::Duration;

use super::*;
use crate::access::Access;
use crate::endpoint::{AnswerShape, Answerer};
use crate::logs::{LogQuery, LogStream};
use crate::paths::{PathNames as _, fill};

#[test]
fn names_can_not_break_out_of_their_segment() {
    assert_eq!(fill(deploys::SCALE.route.path, &["shop", "web"]), "/v1/projects/shop/services/web/scale");
    assert_eq!(fill(inspect::GET.route.path, &["shop/web"]), "/v1/inspect/shop%2Fweb");
    assert_eq!(fill(inspect::GET.route.path, &["#14?x=é"]), "/v1/inspect/%2314%3Fx%3D%C3%A9");
    let odd = "#14/?x=é%".to_owned();
    let path = inspect::GET.target(&odd, &());
    assert_eq!(String::read(&[inspect::GET.route.names_in(&path).unwrap()[0].1]), Ok(odd));
}

#[test]
fn refusal_of_a_path_names_the_beginning_of_the_wrong_segment() {
    let why = mill_model::Workload::read(&["shop", "We_b"]).unwrap_err();
    assert!(why.starts_with("`We_b`: "), "{why}");
    let why = mill_model::DeployId::read(&[&"x".repeat(10_000)]).unwrap_err();
    assert!(why.starts_with("`xxx") && why.len() < 200, "{why}");
}

#[test]
fn a_path_leads_to_one_route_and_its_names() {
    for (method, path, route, names) in [
        ("GET", "/v1/status", status::GET.route.path, vec![]),
        ("HEAD", "/v1/status", status::GET.route.path, vec![]),
        ("POST", "/v1/tokens", tokens::CREATE.route.path, vec![]),
        ("DELETE", "/v1/projects/shop", deploys::UNDEPLOY.route.path, vec![("project", "shop")]),
        (
            "POST",
            "/v1/projects/shop/services/web/scale",
            deploys::SCALE.route.path,
            vec![("project", "shop"), ("service", "web")],
        ),
        ("GET", "/v1/inspect/shop%2Fweb", inspect::GET.route.path, vec![("anything", "shop%2Fweb")]),
    ] {
        let found = find(method, path).unwrap();
        assert_eq!((found.path, found.names_in(path).unwrap()), (route, names), "{path}");
    }
    for (method, path) in [
        ("GET", "/v1/statsu"),
        ("POST", "/v1/status"),
        ("GET", "/v1/status/"),
        ("GET", "//v1/status"),
        ("DELETE", "/v1/projects/"),
        ("GET", "/v1/inspect/a/b"),
        ("GET", ""),
    ] {
        assert_eq!(find(method, path), None, "{method} {path}");
    }
    for route in routes() {
        let path = fill(route.path, &["a", "b", "c"]);
        assert_eq!(find(route.method, &path), Some(route), "no route stands before another");
    }
}

#[test]
fn routes_without_a_token_cost_only_the_node_that_is_asked() {
    for route in routes().filter(|route| route.access == Access::Public) {
        let is_costly = route.is_write()
            || route.answerer != Answerer::Any
            || !matches!(route.answer, AnswerShape::Json(_));
        assert!(!is_costly && route.input.is::<()>(), "{route:?}");
    }
}

#[test]
fn a_path_says_which_methods_it_takes() {
    for (path, methods_of_it) in [
        ("/v1/status", "GET, HEAD"),
        ("/v1/tokens", "GET, HEAD, POST"),
        ("/v1/secrets/a", "DELETE, GET, HEAD, PUT"),
        ("/v1/plan", "POST"),
        ("/v1/nothing", ""),
    ] {
        assert_eq!(methods(path), methods_of_it, "{path}");
    }
}

#[test]
fn a_query_is_read_by_the_server_as_it_was_meant() {
    let query = LogQuery {
        name: "shop/web & co".into(),
        follow: true,
        n: Some(7),
        since: Some(Duration::from_secs(600)),
        until: Some(mill_model::Timestamp(1_767_000_000_123)),
        grep: Some(r"a+b&c=%20 \d".to_owned()),
        stream: Some(LogStream::Stderr),
        ..LogQuery::default()
    };
    let uri: http::Uri = logs::FOLLOW.target(&(), &query).parse().unwrap();
    assert_eq!(axum::extract::Query::<LogQuery>::try_from_uri(&uri).unwrap().0, query);
    let bare: http::Uri = "/v1/logs?name=web".parse().unwrap();
    let read = axum::extract::Query::<LogQuery>::try_from_uri(&bare).unwrap().0;
    assert_eq!(read, LogQuery { name: "web".into(), ..LogQuery::default() });
}
