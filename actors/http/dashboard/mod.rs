//! Serves the files of the dashboard at `/ui`.
//!
//! # Why
//! - **The files need no token**, because they hold no data. The page calls the API with its user's token, as any client does.
//! - **There is no cookie**, so no other site can make a browser act for its user.
//! - **There is no build step and no library.** The files are served as they are written, and put texts only into text nodes.
//!   The content security policy forbids the rest.

use axum::response::{IntoResponse as _, Response};
use http::Method;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Returns `None` if the request is for no file of the dashboard.
pub(super) fn file(request: &Parts) -> Option<Response> {
    if request.method != Method::GET && request.method != Method::HEAD {
        return None;
    }
    let (kind, text) = match request.uri.path().strip_prefix("/ui")? {
        "" | "/" => ("text/html; charset=utf-8", include_str!("index.html")),
        "/style.css" => ("text/css; charset=utf-8", include_str!("style.css")),
        "/icon.svg" => ("image/svg+xml", include_str!("icon.svg")),
        "/addresses.js" => (SCRIPT, include_str!("addresses.js")),
        "/api.js" => (SCRIPT, include_str!("api.js")),
        "/app.js" => (SCRIPT, include_str!("app.js")),
        "/availability.js" => (SCRIPT, include_str!("availability.js")),
        "/crashes.js" => (SCRIPT, include_str!("crashes.js")),
        "/deploys.js" => (SCRIPT, include_str!("deploys.js")),
        "/dom.js" => (SCRIPT, include_str!("dom.js")),
        "/pages.js" => (SCRIPT, include_str!("pages.js")),
        "/parts.js" => (SCRIPT, include_str!("parts.js")),
        "/plots.js" => (SCRIPT, include_str!("plots.js")),
        "/rollback.js" => (SCRIPT, include_str!("rollback.js")),
        "/summary.js" => (SCRIPT, include_str!("summary.js")),
        "/units.js" => (SCRIPT, include_str!("units.js")),
        "/volumes.js" => (SCRIPT, include_str!("volumes.js")),
        _ => return None,
    };
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // An upgrade changes them.
        (CACHE_CONTROL, "no-cache"),
    ];
    Some((headers, text).into_response())
}
