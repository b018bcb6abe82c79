//! Escapes control characters in log records, so that no text from a user can forge one.

use std::fmt;

use mill_cli::ui::escape::line;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Formats the message and fields of a log record or span on one line.
pub(crate) struct LogFields;

impl<'writer> FormatFields<'writer> for LogFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&line(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_record_is_one_line_and_is_escaped_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = tracing_subscriber::fmt().with_ansi(false).fmt_fields(LogFields);
        let text = "a\nb";
        tracing::subscriber::with_default(format.with_writer(file.reopen().unwrap()).finish(), || {
            let _span = tracing::info_span!("alloc", command = %text).entered();
            tracing::info!(plain = %"\x1b[2J\n", quoted = text, "failed {text}");
        });
        let written = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(written.lines().count(), 1, "{written}");
        assert!(written.contains(r#"failed a\nb plain=\u{1b}[2J\n quoted="a\nb""#), "{written}");
    }
}
