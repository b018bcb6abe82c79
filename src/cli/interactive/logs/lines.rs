//! Joins the chunks of a log into lines, and prints them with their prefixes.

use std::collections::BTreeMap;

use mill_api::logs::{LogChunk, LogLine, LogStream};
use mill_model::AllocId;
use mill_model::limits::LOG_LINE_BYTES_MAX;

use crate::error::CliError;
use crate::ui::{Colour, Terminal, Ui};

/// Lines that have begun and may continue, by their source. Lines of other replicas may come in between.
#[derive(Default)]
pub(super) struct BegunLines(pub(super) BTreeMap<(AllocId, LogStream), LogChunk>);

impl BegunLines {
    /// Returns the lines that a chunk completes, and keeps the one that it begins.
    pub(super) fn complete(&mut self, mut chunk: LogChunk) -> Vec<LogChunk> {
        let source = (chunk.head.alloc.clone(), chunk.head.stream);
        let mut complete = vec![];
        if let Some(begun) = self.0.remove(&source) {
            match begun.head.incarnation == chunk.head.incarnation && !chunk.head.missing {
                true => {
                    let bytes = [begun.bytes, chunk.bytes].concat().into();
                    chunk = LogChunk { head: begun.head, bytes };
                }
                // It ended with its run, or what followed is missing.
                false => complete.push(begun),
            }
        }
        let end = chunk.bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let rest = LogChunk { head: chunk.head.clone(), bytes: chunk.bytes.split_off(end) };
        complete.push(chunk);
        match rest.bytes.len() {
            0 => {}
            1..=LOG_LINE_BYTES_MAX => drop(self.0.insert(source, rest)),
            _ => complete.push(rest),
        }
        complete.retain(|chunk| !chunk.bytes.is_empty());
        complete
    }
}

pub(super) struct LineFormat {
    pub(super) timestamps: bool,
    /// The name that was asked for. An alloc's own lines needn't say whose they are.
    pub(super) only: String,
    /// The longest alloc's name so far, so that lines begin at one column.
    pub(super) width: usize,
    /// Prefixes in place of alloc ids. `None`: lines have no prefix.
    pub(super) labels: Option<BTreeMap<AllocId, String>>,
}

/// Colours that tell allocs apart. None of them means anything.
const PALETTE: [u8; 8] = [36, 33, 32, 35, 34, 96, 93, 95];

impl LineFormat {
    /// Writes lines. The program's bytes are passed on unchanged, including its colours.
    pub(super) fn write(&mut self, ui: &mut Ui<'_>, chunk: &LogChunk) -> Result<(), CliError> {
        let mut text = vec![];
        let head = self.head(&chunk.head, &ui.data_terminal);
        if ui.json {
            for (_, line) in chunk.lines(usize::MAX) {
                serde_json::to_writer(&mut text, &line)?;
                text.push(b'\n');
            }
        } else {
            let lines = chunk.bytes.strip_suffix(b"\n").unwrap_or(&chunk.bytes);
            for line in lines.split(|byte| *byte == b'\n') {
                [head.as_bytes(), line, b"\n"].iter().for_each(|part| text.extend_from_slice(part));
            }
        }
        ui.data.write_all(&text)?;
        ui.data.flush()?;
        Ok(())
    }

    /// Renders what stands before each line: its time and its alloc.
    fn head(&mut self, line: &LogLine, terminal: &Terminal) -> String {
        let mut text = String::new();
        if self.timestamps {
            text.push_str(&terminal.paint(Colour::Grey, &line.at.to_string()));
            text.push(' ');
        }
        let Some(labels) = &self.labels else { return text };
        let alloc = labels.get(&line.alloc).map_or(line.alloc.as_str(), String::as_str);
        if alloc != self.only {
            self.width = self.width.max(alloc.len());
            let width = self.width;
            let head = format!("{alloc:<width$} |");
            match terminal.colour {
                true => text.push_str(&format!("\x1b[{}m{head}\x1b[0m ", colour_of(alloc))),
                false => text.push_str(&format!("{head} ")),
            }
        }
        text
    }
}

/// The same colour for the same alloc, in every call.
fn colour_of(alloc: &str) -> u8 {
    let sum = alloc.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte)));
    PALETTE.get(sum % PALETTE.len()).copied().unwrap_or(36)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use mill_model::Incarnation;

    use super::*;
    use crate::tests::{fixtures, golden};

    fn render(only: &str, timestamps: bool, terminal: &Terminal) -> String {
        let mut shown = LineFormat { timestamps, only: only.into(), width: 0, labels: Some(BTreeMap::new()) };
        let mut screen = fixtures::Screen::default();
        for line in fixtures::log_lines() {
            shown.write(&mut Ui { data_terminal: terminal.clone(), ..screen.ui() }, &line.into()).unwrap();
        }
        screen.data()
    }

    #[test]
    fn a_line_is_one_however_it_comes_and_whatever_comes_in_between() {
        let chunk = |alloc: &str, run, text: &'static str| {
            let line = fixtures::log_lines().remove(0);
            let head = LogLine { alloc: alloc.parse().unwrap(), incarnation: Incarnation(run), ..line };
            LogChunk { head, bytes: Bytes::from_static(text.as_bytes()) }
        };
        let mut begun = BegunLines::default();
        let mut seen = vec![];
        for chunk in [
            chunk("a-2", 1, "one\nbe"),
            chunk("b-2", 1, "other\n"),
            chunk("a-2", 1, "gin"),
            chunk("b-2", 1, "last "),
            chunk("a-2", 1, "ning\nnext\n"),
            chunk("b-2", 1, "word"),
            chunk("b-2", 2, "again\n"),
        ] {
            seen.extend(begun.complete(chunk).into_iter().map(|chunk| chunk.bytes));
        }
        assert_eq!(seen, ["one\n", "other\n", "beginning\nnext\n", "last word", "again\n"]);
        assert!(begun.0.is_empty());
    }

    #[test]
    fn lines_say_whose_they_are_unless_only_one_was_asked_for() {
        golden::check("logs", &render("web", true, &fixtures::terminal()));
        let coloured = Terminal { colour: true, ..fixtures::terminal() };
        golden::check("logs_coloured", &render("web", false, &coloured));
        let own = render("web-7k2f", false, &fixtures::terminal());
        assert!(own.starts_with("listening on 3000\n"), "{own}");
    }

    #[test]
    fn an_alloc_keeps_its_colour() {
        assert_eq!(colour_of("web-7k2f"), colour_of("web-7k2f"));
        let colours: BTreeSet<u8> =
            ["web-7k2f", "web-7m3a", "db-2b2b", "web-22zz", "web-qqqq"].map(colour_of).into();
        assert!(colours.len() > 2, "{colours:?}");
    }
}
