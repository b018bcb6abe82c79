//! Searches output for the lines that match a regular expression.
//!
//! # Why
//! Reading lines with their times costs two system calls for each record of the index, and a slow program has a record for each
//! line. So a search scans the log alone, in large blocks, and the cursor reads only the places that have a match.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use anstream::adapter::strip_bytes;
use memchr::{memchr, memchr2, memrchr};
use regex::bytes::{Regex, RegexBuilder};
use tokio_util::sync::CancellationToken;

use super::Chunk;
use super::cursor::OpenSegment;
use super::layout::SegmentId;

/// Bytes that are scanned at a time. They fit into a core's cache.
const BLOCK_BYTES: usize = 256 << 10;

/// Matches that are closer than this are read together. Finding a place in the index costs as much as reading these bytes.
const NEAR_BYTES: usize = 2 << 10;

/// Bytes that are checked for escape sequences at a time. Those with none are searched as a whole, which is much faster.
const WINDOW_BYTES: usize = 8 << 10;

const ESCAPE: u8 = 0x1b;

/// Memory for a compiled pattern. Each `\w` takes 50 KB with the letters of Unicode.
const AUTOMATON_BYTES_MAX: usize = 1 << 20;

/// A regular expression that selects lines.
#[derive(Debug, Clone)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles an expression in the syntax of the `regex` crate, whose searches take linear time. If it is too large with
    /// the classes of Unicode, it gets those of ASCII.
    ///
    /// # Errors
    /// It isn't valid, or its automaton would be too large.
    pub fn new(text: &str) -> Result<Self, regex::Error> {
        let mut builder = RegexBuilder::new(text);
        match builder.multi_line(true).size_limit(AUTOMATON_BYTES_MAX).build() {
            Err(error @ regex::Error::CompiledTooBig(_)) => {
                builder.unicode(false).build().map(Self).map_err(|_| error)
            }
            result => result.map(Self),
        }
    }

    /// Returns the chunk with only its matching lines. A notice of missing output stays, since the match may have been there.
    pub(super) fn select(&self, chunk: Chunk) -> Option<Chunk> {
        if chunk.missing.is_some() {
            return Some(chunk);
        }
        let (mut selected, mut from) = (vec![], 0);
        while let Some(line) = self.next_line(&chunk.bytes, from) {
            from = line.end;
            selected.extend_from_slice(&chunk.bytes[line]);
        }
        // The rest of a line that came in parts may not match, and the next match must not continue it.
        if *selected.last()? != b'\n' {
            selected.push(b'\n');
        }
        Some(Chunk { bytes: selected.into(), ..chunk })
    }

    /// Finds the first matching line, with its line feed. `from` is the start of a line.
    fn next_line(&self, lines: &[u8], mut from: usize) -> Option<Range<usize>> {
        while from < lines.len() {
            let least = lines.len().min(from + WINDOW_BYTES);
            let end = memchr(b'\n', &lines[least..]).map_or(lines.len(), |length| least + length + 1);
            let found = if memchr2(ESCAPE, b'\r', &lines[from..end]).is_some() {
                self.next_styled_line(&lines[..end], from)
            } else {
                self.next_plain_line(&lines[..end], from)
            };
            if found.is_some() {
                return found;
            }
            from = end;
        }
        None
    }

    /// Matches each line as a terminal shows it: without escape sequences, and without the carriage return at its end.
    fn next_styled_line(&self, lines: &[u8], mut from: usize) -> Option<Range<usize>> {
        let mut visible = vec![];
        for line in lines[from..].split_inclusive(|byte| *byte == b'\n') {
            visible.clear();
            strip_bytes(line).for_each(|part| visible.extend_from_slice(part));
            let text = visible.strip_suffix(b"\n").unwrap_or(&visible);
            if self.0.is_match(text.strip_suffix(b"\r").unwrap_or(text)) {
                return Some(from..from + line.len());
            }
            from += line.len();
        }
        None
    }

    fn next_plain_line(&self, lines: &[u8], mut from: usize) -> Option<Range<usize>> {
        while from < lines.len() {
            let found = self.0.find_at(lines, from)?;
            from += memrchr(b'\n', &lines[from..found.start()]).map_or(0, |before| before + 1);
            // A match may span lines, as one of `\s+` does. Each of them is then tried alone.
            while from < lines.len() {
                let end = memchr(b'\n', &lines[from..]).map_or(lines.len(), |length| from + length);
                let line = from..lines.len().min(end + 1);
                if (from <= found.start() && found.end() <= end) || self.0.is_match(&lines[from..end]) {
                    return Some(line);
                }
                from = line.end;
                if from >= found.end() {
                    break;
                }
            }
        }
        None
    }
}

/// Finds the parts of a stream's segments that have matches.
pub(super) struct Scanner {
    pattern: Pattern,
    cancelled: CancellationToken,
    buffer: Vec<u8>,
    /// The segment and the bytes of it that the buffer holds.
    loaded: Option<(SegmentId, Range<u64>)>,
}

impl Scanner {
    pub(super) const fn new(pattern: Pattern, cancelled: CancellationToken) -> Self {
        Self { pattern, cancelled, buffer: vec![], loaded: None }
    }

    /// Returns the next bytes of a segment that must be read: matching lines, or a line whose end isn't in sight. The range is
    /// empty at the end of the file. `is_in_line` says that the segment's position is inside a line, which is then returned.
    pub(super) fn next(&mut self, segment: &OpenSegment, is_in_line: bool) -> io::Result<Range<u64>> {
        let mut position = segment.position;
        loop {
            if self.cancelled.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let unread = self.load(segment, position)?;
            let (is_fresh, rest) = (unread.start == 0, &self.buffer[unread]);
            let in_file = |part: Range<usize>| position + part.start as u64..position + part.end as u64;
            if is_in_line {
                return Ok(in_file(0..memchr(b'\n', rest).map_or(rest.len(), |end| end + 1)));
            }
            match memrchr(b'\n', rest) {
                Some(last) => match self.neighbouring_matches(&rest[..=last]) {
                    Some(found) => return Ok(in_file(found)),
                    None => position += last as u64 + 1,
                },
                None if is_fresh => return Ok(in_file(0..rest.len())),
                None => self.loaded = None,
            }
        }
    }

    /// Finds the first matching line, and those that follow it closely.
    fn neighbouring_matches(&self, lines: &[u8]) -> Option<Range<usize>> {
        let mut found = self.pattern.next_line(lines, 0)?;
        let near = |end: usize| &lines[..lines.len().min(end + NEAR_BYTES)];
        while let Some(next) = self.pattern.next_line(near(found.end), found.end) {
            found.end = next.end;
        }
        Some(found)
    }

    /// Returns the part of the buffer that holds the segment from `position` on.
    fn load(&mut self, segment: &OpenSegment, position: u64) -> io::Result<Range<usize>> {
        let length = |from: u64, to: u64| usize::try_from(to - from).unwrap_or_default();
        if let Some((id, held)) = &self.loaded
            && *id == segment.id
            && held.contains(&position)
        {
            return Ok(length(held.start, position)..length(held.start, held.end));
        }
        if self.buffer.is_empty() {
            self.buffer = vec![0; BLOCK_BYTES];
        }
        let read = segment.log.read_at(&mut self.buffer, position)?;
        self.loaded = Some((segment.id, position..position + read as u64));
        Ok(0..read)
    }
}
