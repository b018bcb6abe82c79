//! Removes secret values from container output before Mill quotes it.
//!
//! # Why
//! Quotes reach viewers, the journal and receivers of notifications. A value that was cut no longer matches, so output is
//! redacted first and shortened afterwards. Some output arrives cut: a log tail can begin within a multi-line value, and the
//! output of a command can begin at any byte.

use mill_drivers_runtime::containers::ExecOutcome;
use mill_model::SecretBox;
use mill_model::limits::EXEC_OUTPUT_BYTES_MAX;

const PLACEHOLDER: &str = "(secret)";

/// Replaces output that can't be redacted.
const WITHHELD: &str = "(output withheld: this node can't decrypt the container's secrets to redact them)";

/// Shortest line of a multi-line value that is redacted on its own. Shorter ones, such as `},`, occur in any output.
const LINE_BYTES_MIN: usize = 6;

/// Redacts the output of one container.
pub struct Redactor {
    /// `None` if they aren't available.
    pub(super) values: Option<Vec<SecretBox<Vec<u8>>>>,
}

impl Redactor {
    /// Replaces each secret value in a text with a placeholder.
    pub fn redact(&self, text: &str) -> String {
        self.redact_with_prefix(text, 0)
    }

    /// Returns the last line of a command's output that isn't blank, redacted and without control characters.
    pub fn last_line(&self, outcome: &ExecOutcome) -> String {
        // A cut within a character leaves replacement characters.
        let output = outcome.output.trim_start_matches(char::REPLACEMENT_CHARACTER);
        let is_cut = outcome.output.len() >= EXEC_OUTPUT_BYTES_MAX;
        let prefix = if is_cut { self.partial_value_length(output) } else { 0 };
        let redacted = self.redact_with_prefix(output, prefix);
        let last = redacted.lines().rfind(|line| !line.trim().is_empty());
        last.unwrap_or("no output").replace(char::is_control, " ")
    }

    /// Also hides the first `prefix` bytes. All matches are found before any is replaced, because values can overlap.
    fn redact_with_prefix(&self, text: &str, prefix: usize) -> String {
        if self.values.is_none() && !text.is_empty() {
            return WITHHELD.to_owned();
        }
        let mut hidden = vec![false; text.len()];
        hidden[..prefix].fill(true);
        // Matching the placeholder keeps it intact if a text is redacted twice.
        for pattern in self.patterns().chain([PLACEHOLDER]) {
            for (start, _) in text.match_indices(pattern) {
                hidden[start..start + pattern.len()].fill(true);
            }
        }
        let mut redacted = String::new();
        for (index, character) in text.char_indices() {
            if !hidden[index] {
                redacted.push(character);
            } else if index == 0 || !hidden[index - 1] {
                redacted.push_str(PLACEHOLDER);
            }
        }
        redacted
    }

    /// Returns the length of the longest prefix of a text that is the end of a value.
    fn partial_value_length(&self, text: &str) -> usize {
        let length = |pattern: &str| {
            let mut lengths = 1..=text.len().min(pattern.len());
            lengths.rfind(|length| text.get(..*length).is_some_and(|prefix| pattern.ends_with(prefix)))
        };
        self.patterns().filter_map(length).max().unwrap_or_default()
    }

    /// Each value and each of its lines, without surrounding white space.
    fn patterns(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flatten().flat_map(|value| {
            let whole = str::from_utf8(value.expose()).ok().map(str::trim).filter(|text| !text.is_empty());
            let lines = value.expose().utf8_chunks().flat_map(|chunk| chunk.valid().lines());
            lines.map(str::trim).filter(|line| line.len() >= LINE_BYTES_MIN).chain(whole)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redactor(values: &[&str]) -> Redactor {
        Redactor {
            values: Some(values.iter().map(|value| SecretBox::new(value.as_bytes().to_vec())).collect()),
        }
    }

    #[test]
    fn overlapping_values_and_single_lines_of_a_value_are_redacted() {
        let redactor = redactor(&["abcd", "cdef\n", "{\n  first-line\n  other-line\n}", "secret", ""]);
        for (text, redacted) in [
            ("é abcdef é", "é (secret) é"),
            ("bad key: other-line\r\n{}", "bad key: (secret)\r\n{}"),
            ("is (secret)", "is (secret)"),
        ] {
            assert_eq!(redactor.redact(text), redacted);
        }
    }

    #[test]
    fn value_that_the_output_limit_has_cut_is_redacted() {
        let last_line = |output: String| redactor(&["päss-word"]).last_line(&ExecOutcome { code: 1, output });
        let rest = "x".repeat(EXEC_OUTPUT_BYTES_MAX);
        assert_eq!(last_line(format!("\u{fffd}ss-word {rest}")), format!("(secret) {rest}"));
        assert_eq!(last_line("word not found".to_owned()), "word not found");
    }

    #[test]
    fn output_is_withheld_if_the_values_are_unavailable() {
        assert_eq!(Redactor { values: None }.redact("hunter2"), WITHHELD);
    }
}
