//! Adapts the request of a webhook to the service behind its URL.
//!
//! # Why
//! The format follows from the URL and isn't stored, so existing receivers get it too, and older nodes can read every address.

use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::{Value, json};

use super::Message;

/// Digits of the shortest id of a Discord webhook. The row numbers of other services are shorter.
const DISCORD_ID_DIGITS_MIN: usize = 17;

/// Query parameters with which the user has chosen the text that ntfy displays.
const NTFY_PARAMETERS: [&str; 6] = ["x-template", "template", "tpl", "x-message", "message", "m"];

pub(super) fn body(url: &Url, message: &Message) -> Value {
    if is_discord(url) {
        // Quoted container output must not be able to ping `@everyone`.
        json!({ "content": message.text, "allowed_mentions": { "parse": [] } })
    } else {
        message.document.clone()
    }
}

/// ntfy is often self-hosted, so any URL of the form `/TOPIC` may lead to it. Since version 2.10 these headers make it display
/// the document's text (<https://docs.ntfy.sh/publish/>). They mean nothing to other receivers.
pub(super) fn headers(url: &Url) -> HeaderMap {
    let is_topic = matches!(segments(url).as_slice(), [topic] if !topic.is_empty());
    let has_template = url.query_pairs().any(|(name, _)| NTFY_PARAMETERS.contains(&name.as_ref()));
    let mut headers = HeaderMap::new();
    if is_topic && !has_template {
        headers.insert("x-template", HeaderValue::from_static("yes"));
        headers.insert("x-message", HeaderValue::from_static("{{.text}}"));
    }
    headers
}

/// Matches `/api[/VERSION]/webhooks/ID/TOKEN` on any host, since Discord has several.
fn is_discord(url: &Url) -> bool {
    match segments(url).as_slice() {
        ["api", "webhooks", id, _] | ["api", _, "webhooks", id, _] => {
            id.len() >= DISCORD_ID_DIGITS_MIN && id.parse::<u64>().is_ok()
        }
        _ => false,
    }
}

fn segments(url: &Url) -> Vec<&str> {
    url.path_segments().into_iter().flatten().collect()
}
