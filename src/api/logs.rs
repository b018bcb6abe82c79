//! `GET /v1/logs`: a stream of lines. `GET /v1/logs/retained`: the logs that a node keeps of replaced containers.
//!
//! The stream's event ids are opaque cursors: a client that lost the connection sends the last one back and gets
//! what comes after it.
//!
//! An item is a [`LogLine`]. A client that accepts [`crate::sse::BYTES_CONTENT_TYPE`] gets [`LogChunk`]s: many lines at
//! once, and as the program wrote them.

use std::time::Duration;

use bytes::Bytes;

use mill_model::time::human;
use mill_model::{AllocId, Incarnation, ProjectName, RetainedLog, Timestamp, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Answerer, Endpoint, Events};
use crate::error::Code;

pub const FOLLOW: Endpoint<(), LogQuery, Events<LogLine>> = Endpoint::get(
    "/v1/logs",
    "Read or follow container logs",
)
.refusals(&[Code::NotFound, Code::Ambiguous])
.details(
    "Event IDs are opaque. They encode the time up to which all lines were sent, and each alloc's line \
         count at that time, and stay valid after a daemon restart. The stream reports if later lines were \
         deleted, to free disk space or with their alloc. With `Accept: application/vnd.mill.event-stream`, \
         an event has a field `bytes`, and that many bytes of raw output follow it: whole lines, including \
         line feeds.",
);

pub const RETAINED: Endpoint<(), RetainedQuery, Vec<RetainedLog>> =
    Endpoint::get("/v1/logs/retained", "List the logs that a node keeps of replaced containers")
        .answerer(Answerer::Named)
        .details("On that node, `/v1/logs` reads one by the name `PROJECT/SERVICE/ALLOC.FIRST.LAST`, with times in milliseconds.");

/// Filter for the retained logs to list.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetainedQuery {
    /// Only the logs of this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectName>,
    /// Only the logs that have lines from this time on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Timestamp>,
}

/// Filter for the log lines to send.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogQuery {
    /// A service, task or alloc, by any name that means one thing ([`crate::names`]).
    pub name: String,
    /// Go on with new lines as they come.
    #[serde(default)]
    pub follow: bool,
    /// At most so many last lines of each alloc.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub n: Option<u64>,
    /// Only lines of this last stretch of time.
    #[serde(default, with = "since", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub since: Option<Duration>,
    /// Only lines from this time on. It replaces `since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Timestamp>,
    /// Only lines up to this time. A stream that follows ends then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Only lines that match this regular expression. The nodes search their files, and `n` counts the matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grep: Option<String>,
    /// As `all`, and with the retained logs of allocs that the cluster no longer lists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history: bool,
    /// The incarnation before the current one, instead of the current one.
    #[serde(default)]
    pub previous: bool,
    /// Every incarnation that is kept, of ended allocs too.
    #[serde(default)]
    pub all: bool,
    /// Only of this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Incarnation>,
    /// Only of this stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<LogStream>,
    /// Have the program wait while its output is read more slowly than it writes, instead of losing some. For a task, by
    /// its whole id, and for clients that may deploy it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lossless: bool,
}

/// Output stream of a log line.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogStream {
    /// Standard output of the program.
    #[default]
    Stdout,
    /// Standard error of the program.
    Stderr,
}

/// A line that a program wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// Time at which the line was read.
    pub at: Timestamp,
    /// Service or task that wrote the line.
    pub workload: Workload,
    /// Alloc that wrote the line.
    pub alloc: AllocId,
    /// Incarnation of the alloc that wrote the line.
    pub incarnation: Incarnation,
    /// Output stream of the line.
    pub stream: LogStream,
    /// The line without its end; what isn't UTF-8 is replaced.
    pub text: String,
    /// No line feed has ended it: what this output has next goes on in the same line. Long lines come in such pieces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open: bool,
    /// The text isn't the program's but Mill's: some of the output is missing here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missing: bool,
    /// Number of bytes that are missing here, as far as it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
}

/// Lines of one source and time, byte by byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// Their source and time. It has no text.
    pub head: LogLine,
    /// The lines with their line feeds. A last line without one is continued by the next chunk of this source, or was
    /// the last.
    pub bytes: Bytes,
}

impl LogChunk {
    /// Its lines as JSON has them: what isn't UTF-8 is replaced. A line of more than `max` bytes comes in pieces.
    pub fn lines(&self, max: usize) -> impl Iterator<Item = (&[u8], LogLine)> {
        pieces(&self.bytes, max).map(|piece| {
            let line = piece.strip_suffix(b"\n");
            let text = String::from_utf8_lossy(line.unwrap_or(piece)).into_owned();
            (piece, LogLine { text, open: line.is_none(), ..self.head.clone() })
        })
    }
}

impl From<LogLine> for LogChunk {
    fn from(mut line: LogLine) -> Self {
        let mut text = std::mem::take(&mut line.text);
        if !std::mem::take(&mut line.open) {
            text.push('\n');
        }
        Self { head: line, bytes: text.into() }
    }
}

/// Cuts output after each line feed, and lines of more than `max` bytes between two characters.
fn pieces(mut rest: &[u8], max: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let end = rest.iter().take(max.saturating_add(1)).position(|byte| *byte == b'\n');
        let end = end.map_or_else(|| whole_characters(rest, max), |end| end + 1);
        let (piece, left) = rest.split_at_checked(end)?;
        rest = left;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Returns the length of the first `max` bytes, less a character that would be cut.
fn whole_characters(bytes: &[u8], max: usize) -> usize {
    let is_continuation = |at: &usize| bytes.get(*at).is_some_and(|byte| byte & 0b1100_0000 == 0b1000_0000);
    match bytes.len() <= max {
        true => bytes.len(),
        // A character has up to three such bytes. What has more isn't text.
        false => (max.saturating_sub(3)..=max).rev().find(|at| !is_continuation(at)).unwrap_or(max),
    }
}

mod since {
    use super::{Duration, human};
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(since: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        match since {
            Some(since) => human::serialize(since, to),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        human::deserialize(from).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str, open: bool) -> LogLine {
        LogLine {
            at: Timestamp(1),
            workload: Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() },
            alloc: "web-7k2f".parse().unwrap(),
            incarnation: Incarnation(1),
            stream: LogStream::Stdout,
            text: text.to_owned(),
            open,
            missing: false,
            missing_bytes: None,
        }
    }

    #[test]
    fn a_chunk_has_the_lines_that_json_has() {
        let chunk = LogChunk { head: line("", false), bytes: Bytes::from_static(b"one\n\nca\xe9\nopen") };
        let lines: Vec<LogLine> = chunk.lines(100).map(|(_, line)| line).collect();
        assert_eq!(
            lines,
            [line("one", false), line("", false), line("ca\u{fffd}", false), line("open", true)]
        );
        for one in lines {
            let back: Vec<LogLine> = LogChunk::from(one.clone()).lines(100).map(|(_, line)| line).collect();
            assert_eq!(back, if one.text.is_empty() && one.open { vec![] } else { vec![one] });
        }
    }

    #[test]
    fn long_lines_are_cut_between_characters_and_no_byte_is_lost() {
        for (text, lengths) in [
            ("xxxxxxxx\n".to_owned(), vec![9]),
            ("xxxxxxxxx\n".to_owned(), vec![8, 2]),
            ("é".repeat(4) + "\n", vec![9]),
            ("x".to_owned() + &"é".repeat(8), vec![7, 8, 2]),
            ("𝄞".repeat(3), vec![8, 4]),
        ] {
            let cut: Vec<&[u8]> = pieces(text.as_bytes(), 8).collect();
            assert_eq!(cut.iter().map(|piece| piece.len()).collect::<Vec<_>>(), lengths, "{text}");
            assert_eq!(cut.concat(), text.as_bytes());
        }
        assert_eq!(pieces(&[0x80; 20], 8).map(<[u8]>::len).collect::<Vec<_>>(), [8, 8, 4]);
    }
}
