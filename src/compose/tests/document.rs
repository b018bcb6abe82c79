//! Writes the table of keys into docs/compose.md.

use std::fmt::Write as _;

use super::golden;
use crate::keys::{KEYS, Rule};

const MARK: &str = "<!-- The rest is written by a test: UPDATE_GOLDEN=1 cargo test -p mill-compose. -->\n";

#[test]
fn manual_lists_every_key_with_its_rule() {
    let manual = include_str!("../../../docs/compose.md");
    let mut text =
        format!("{}{MARK}\n| in | keys | | |\n|---|---|---|---|\n", manual.split(MARK).next().unwrap());
    let quoted =
        |words: &str| words.split(' ').map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    for key in KEYS {
        let unless = if key.harmless.is_empty() {
            String::new()
        } else {
            format!(" Not for {}.", quoted(&key.harmless.join(" ")))
        };
        let (kind, note) = match key.rule {
            Rule::Honoured(note) => ("works", note.to_owned()),
            Rule::Ignored => ("no effect", String::new()),
            Rule::Warning(reason, _) => ("warning", format!("Because {reason}.{unless}")),
            Rule::Error(reason, _) => ("error", format!("Because {reason}.{unless}")),
        };
        let parent = match key.parent {
            "" => "the file".to_owned(),
            "services" => "a service".to_owned(),
            "secrets configs" | "secrets" | "configs" | "volumes" | "networks" => {
                format!("the file's {}", quoted(key.parent))
            }
            parent => quoted(&parent.replace("services.", "")),
        };
        let _ = writeln!(text, "| {parent} | {} | {kind} | {note} |", quoted(key.names));
    }
    golden("../../docs/compose.md", &text);
}
