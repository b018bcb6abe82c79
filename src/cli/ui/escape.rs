//! Escapes control characters where text is written to the journal or a terminal.
//!
//! # Why
//! Commands, variables and error messages come from other users. A line break in them could forge a log record, and an escape
//! sequence could rewrite the screen. Backslashes stay as they are, so text that is already escaped doesn't change.

/// Escapes a text that must stay on one line.
pub fn line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    text.chars().for_each(|character| push(&mut escaped, character));
    escaped
}

/// Escapes rendered output. Keeps line feeds, and Mill's own colours if the output is coloured.
pub(crate) fn output(text: &str, is_coloured: bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(character) = rest.next() {
        if character == '\n' || (character == '\x1b' && is_coloured && starts_with_colour(rest.as_str())) {
            escaped.push(character);
        } else {
            push(&mut escaped, character);
        }
    }
    escaped
}

fn push(escaped: &mut String, character: char) {
    // Unicode's line separators, and its controls for the direction of text.
    let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if changes_layout || (character.is_control() && character != '\t') {
        escaped.extend(character.escape_default());
    } else {
        escaped.push(character);
    }
}

/// Accepts only the attributes that Mill uses. Others can make text invisible.
fn starts_with_colour(after_escape: &str) -> bool {
    let is_used = |code| matches!(code, "0" | "1" | "31" | "32" | "33" | "34" | "35" | "36" | "90");
    let sequence = after_escape.strip_prefix('[').and_then(|rest| rest.split_once('m'));
    sequence.is_some_and(|(codes, _)| codes.split(';').all(is_used))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_keeps_only_line_feeds_tabs_and_colours() {
        let red = "\x1b[1;31mé\x1b[0m\t\\n\n";
        assert_eq!(output(red, true), red);
        assert_eq!(output("\x1b[31m", false), r"\u{1b}[31m");
        assert_eq!(output("\x1b[2Jm\x1b[8m\r\u{9b}\u{202e}", true), r"\u{1b}[2Jm\u{1b}[8m\r\u{9b}\u{202e}");
    }
}
