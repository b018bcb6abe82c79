//! Tests what the dashboard gets without a token, and with one that is held to a project.

use http::StatusCode;

use super::town::{Town, secret};

#[tokio::test]
async fn only_the_files_of_the_dashboard_need_no_token() {
    let town = Town::new().await;
    for (method, path, expected) in [
        ("GET", "/ui", StatusCode::OK),
        ("HEAD", "/ui/app.js", StatusCode::OK),
        ("POST", "/ui", StatusCode::UNAUTHORIZED),
        ("GET", "/ui/../v1/status", StatusCode::UNAUTHORIZED),
        ("GET", "/ui/mod.rs", StatusCode::UNAUTHORIZED),
    ] {
        assert_eq!(town.ask(None, method, path, "").await.0, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn deployer_of_one_project_gets_no_load_of_another() {
    let town = Town::new().await;
    for (of, expected) in [
        ("shop/web", StatusCode::OK),
        ("shop,blog", StatusCode::NOT_FOUND),
        ("blog/web", StatusCode::NOT_FOUND),
        ("", StatusCode::BAD_REQUEST),
    ] {
        assert_eq!(
            town.ask(Some(&secret(22)), "GET", &format!("/v1/load?of={of}"), "").await.0,
            expected,
            "{of}"
        );
    }
}
