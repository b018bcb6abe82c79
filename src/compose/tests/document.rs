//! Writes the table of keys into docs/reference/compose.md.

use std::fmt::Write as _;

use super::golden;
use crate::keys::{KEYS, Rule};

const MARK: &str = "<!-- The rest is written by a test: UPDATE_GOLDEN=1 cargo test -p mill-compose. -->\n";

#[test]
fn manual_lists_every_key_with_its_rule() {
    let manual = include_str!("../../../docs/reference/compose.md");
    let mut text = format!(
        "{}{MARK}\n| Location | Keys | Status | Notes |\n|---|---|---|---|\n",
        manual.split(MARK).next().unwrap()
    );
    let quoted =
        |words: &str| words.split(' ').map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    for key in KEYS {
        let unless = if key.harmless.is_empty() {
            String::new()
        } else {
            format!(" Accepted values: {}.", quoted(&key.harmless.join(" ")))
        };
        let (kind, note) = match key.rule {
            Rule::Honoured(note) => ("supported", note.to_owned()),
            Rule::Private(note) => (
                "supported",
                format!("In private mode; otherwise it causes a warning. {note}").trim_end().to_owned(),
            ),
            Rule::Ignored => ("ignored", String::new()),
            Rule::Warning(reason, _) => ("warning", format!("{}.{unless}", capitalize(reason))),
            Rule::Error(reason, _) => ("error", format!("{}.{unless}", capitalize(reason))),
        };
        let parent = match key.parent {
            "" => "top level".to_owned(),
            "services" => "service".to_owned(),
            "secrets configs" | "secrets" | "configs" | "volumes" | "networks" => {
                format!("top-level {}", quoted(key.parent))
            }
            parent => quoted(&parent.replace("services.", "")),
        };
        let _ = writeln!(text, "| {parent} | {} | {kind} | {note} |", quoted(key.names));
    }
    golden("../../docs/reference/compose.md", &text);
}

fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}
