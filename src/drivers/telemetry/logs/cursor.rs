//! Reads one stream of an alloc in whole lines, over its segments. Doesn't mind that they grow or go away meanwhile.
//!
//! Lines are cut out where a block of output begins and ends, and not one by one: a program may write ten million of
//! them in a second.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use mill_model::{AllocId, Incarnation, Timestamp, limits};

use super::index::{self, Record};
use super::layout::{self, SegmentId};
use super::search::Scanner;
use super::{Chunk, Runs, Stream, claim};

/// Bytes read at a time.
const BLOCK_BYTES: u64 = 64 << 10;

/// Time after which output without a record gets the file's time. The record follows the output within microseconds,
/// unless the capture was killed in between. A follower waits for it, so that a later reader sees the same time.
pub(super) const RECORD_DELAY: Duration = Duration::from_secs(1);

/// Alloc and stream that are read.
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) directory: PathBuf,
    pub(super) alloc: AllocId,
    pub(super) stream: Stream,
    pub(super) runs: Runs,
    /// True if what isn't read yet must not be removed.
    pub(super) lossless: bool,
    /// Time after which nothing is read.
    pub(super) until: Timestamp,
}

impl Source {
    /// The segments to read, oldest first.
    pub(super) fn segments(&self) -> io::Result<Vec<SegmentId>> {
        let mut segments = layout::segments(&self.directory, self.stream)?;
        if let Runs::Only(incarnation) = self.runs {
            segments.retain(|id| id.incarnation == incarnation);
        }
        Ok(segments)
    }

    /// Opens a segment; `None` if it has been removed.
    pub(super) fn open(&self, id: SegmentId) -> io::Result<Option<OpenSegment>> {
        let open = |path| match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        };
        let log = open(layout::log(&self.directory, self.stream, id))?;
        let index = open(layout::index(&self.directory, self.stream, id))?;
        let Some((log, index)) = log.zip(index) else { return Ok(None) };
        if self.lossless {
            claim::segment(&log)?;
        }
        Ok(Some(OpenSegment { id, log, index, position: 0, slot: 0, scanned: None, at_end: false }))
    }
}

/// A piece of a segment with one time.
enum Span {
    Bytes { to: u64, at: Timestamp },
    Gap(Record),
}

/// A segment being read.
pub(super) struct OpenSegment {
    pub(super) id: SegmentId,
    pub(super) log: File,
    pub(super) index: File,
    /// The next byte of the log.
    pub(super) position: u64,
    /// The next record of the index; one of bytes is looked at again, since it may grow.
    slot: u64,
    /// The end of the bytes that a search wants to be read.
    scanned: Option<u64>,
    /// A later segment was seen; one more look, and this one is done.
    at_end: bool,
}

impl OpenSegment {
    /// Moves forward to `position`, and to the record that covers it.
    pub(super) fn seek(&mut self, position: u64) -> io::Result<()> {
        // One that ends exactly here is looked at: it may still grow, and the gap after it is here too.
        let is_before = |record: Record| record.end < position;
        if index::read(&self.index, self.slot)?.is_some_and(is_before) {
            self.slot = self.slot.max(index::partition(&self.index, is_before)?);
        }
        self.position = position;
        Ok(())
    }

    /// Skips the lines that don't match, unless some that do are still to be read.
    fn skip_to_match(&mut self, scanner: &mut Scanner, is_in_line: bool, until: Timestamp) -> io::Result<()> {
        if self.scanned.is_some_and(|end| self.position < end) {
            return Ok(());
        }
        if !is_in_line && index::read(&self.index, self.slot)?.is_some_and(|record| record.at > until) {
            self.scanned = Some(u64::MAX);
            return Ok(());
        }
        let wanted = scanner.next(self, is_in_line)?;
        self.scanned = Some(wanted.end);
        if wanted.start > self.position { self.seek(wanted.start) } else { Ok(()) }
    }

    /// The next piece; with `is_last` also one that has no record yet.
    fn next_span(&mut self, is_last: bool) -> io::Result<Option<Span>> {
        let limit = self.scanned.unwrap_or(u64::MAX).min(self.position + BLOCK_BYTES);
        while let Some(record) = index::read(&self.index, self.slot)? {
            if record.is_gap() {
                self.slot += 1;
                return Ok(Some(Span::Gap(record)));
            }
            if record.end > self.position {
                return Ok(Some(Span::Bytes { to: record.end.min(limit), at: record.at }));
            }
            if index::read(&self.index, self.slot + 1)?.is_none() {
                break;
            }
            self.slot += 1;
        }
        // Bytes that no record tells of yet, or ever will if the capture was killed and its node is gone.
        let data = self.log.metadata()?;
        let modified = data.modified()?;
        let may_get_record =
            !is_last && !self.at_end && modified.elapsed().is_ok_and(|age| age < RECORD_DELAY);
        let is_unaccounted = data.len() > self.position && !may_get_record;
        Ok(is_unaccounted.then(|| Span::Bytes { to: data.len().min(limit), at: modified.into() }))
    }

    /// The bytes up to `to`; fewer if the file ends before.
    fn bytes(&mut self, to: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(to - self.position).unwrap_or_default()];
        let mut read = 0;
        while let Some(rest) = bytes.get_mut(read..).filter(|rest| !rest.is_empty()) {
            match self.log.read_at(rest, self.position)? {
                0 => break,
                more => {
                    read += more;
                    self.position += u64::try_from(more).unwrap_or_default();
                }
            }
        }
        bytes.truncate(read);
        Ok(bytes)
    }

    /// The gap that never became a record, because nothing could be written after it.
    fn last_gap(&self) -> io::Result<Option<Record>> {
        let Some(gap) = index::read_pending(&self.index)? else { return Ok(None) };
        let last = index::count(&self.index)?.checked_sub(1);
        let last = last.map(|last| index::read(&self.index, last)).transpose()?.flatten();
        let told = last.is_some_and(|last| (last.end, last.dropped) == (gap.end, gap.dropped));
        Ok((!told).then_some(gap))
    }
}

/// A line that has begun. Its beginning may have been passed on already.
struct Partial {
    at: Timestamp,
    incarnation: Incarnation,
    bytes: Vec<u8>,
}

/// A place in one stream.
pub(super) struct Cursor {
    source: Source,
    current: Option<OpenSegment>,
    /// The last segment that was read to its end, and the number of bytes of its run up to there.
    done: Option<(SegmentId, u64)>,
    partial: Option<Partial>,
    ready: VecDeque<Chunk>,
    /// True if output removed from the beginning counts as missing. That is the case for readers that follow an
    /// output from its first line on.
    from_first: bool,
    scanner: Option<Scanner>,
    /// A lossless reader's claim on the segments after this file, while none of them is open.
    _claim: Option<File>,
}

impl Cursor {
    /// A cursor before everything that is there, or at an opened place.
    pub(super) fn new(source: Source, place: Option<OpenSegment>, from_first: bool) -> io::Result<Self> {
        let claims = source.lossless && place.is_none();
        let _claim = claims.then(|| claim::all(&source.directory, source.stream)).transpose()?;
        let ready = VecDeque::new();
        Ok(Self {
            source,
            current: place,
            done: None,
            partial: None,
            ready,
            from_first,
            scanner: None,
            _claim,
        })
    }

    /// Has the cursor skip lines in which the scanner finds no match. It may still return some of them.
    pub(super) fn search(&mut self, scanner: Scanner) {
        self.scanner = Some(scanner);
    }

    /// Begins with a notice if older output was removed. It has the time of the last line that is missing.
    pub(super) fn mark_removed(&mut self, incarnation: Incarnation) -> io::Result<()> {
        let Source { directory, stream, until, .. } = &self.source;
        let Some(at) = layout::removed_until(directory, *stream)? else { return Ok(()) };
        let text = format!(
            "[mill: {stream} up to {at} was removed; see `log-size` and `log-retention` in `mill settings`]\n"
        );
        self.missing(at.min(*until), incarnation, 0, text);
        Ok(())
    }

    /// The next lines; `None` if there are none yet. `is_last`: nothing more will be written.
    pub(super) fn next(&mut self, is_last: bool) -> io::Result<Option<Chunk>> {
        loop {
            if let Some(chunk) = self.ready.pop_front() {
                return Ok(Some(chunk));
            }
            if self.current.is_none() && !self.open_next()? {
                return Ok(None);
            }
            let Some(segment) = &mut self.current else { return Ok(None) };
            let (incarnation, until) = (segment.id.incarnation, self.source.until);
            let is_in_line = self.partial.as_ref().is_some_and(|partial| partial.at <= until);
            if let Some(scanner) = &mut self.scanner {
                segment.skip_to_match(scanner, is_in_line, until)?;
            }
            match segment.next_span(is_last)? {
                Some(Span::Bytes { at, .. }) if at > until && !is_in_line => return Ok(None),
                Some(Span::Bytes { to, at }) => {
                    let bytes = segment.bytes(to)?;
                    self.feed(bytes.into(), at, incarnation);
                }
                Some(Span::Gap(gap)) => self.gap(gap, incarnation),
                None if !self.leave_segment()? => return Ok(None),
                None => {}
            }
        }
    }

    /// Ends the reading: what is left is a line without its line feed, and a gap without a record.
    pub(super) fn rest(&mut self) -> io::Result<Vec<Chunk>> {
        if let Some(segment) = self.current.take() {
            self.done = Some((segment.id, 0));
            if let Some(gap) = segment.last_gap()? {
                self.gap(gap, segment.id.incarnation);
            }
        }
        self.flush();
        Ok(self.ready.drain(..).collect())
    }

    /// A line that has begun and seems to go on no further.
    pub(super) fn flushed(&mut self) -> Option<Chunk> {
        self.flush();
        self.ready.pop_front()
    }

    pub(super) fn has_partial(&self) -> bool {
        self.partial.as_ref().is_some_and(|partial| !partial.bytes.is_empty())
    }

    fn open_next(&mut self) -> io::Result<bool> {
        for id in self.source.segments()? {
            if self.done.is_some_and(|(done, _)| id <= done) {
                continue;
            }
            if self.partial.as_ref().is_some_and(|partial| partial.incarnation != id.incarnation) {
                self.end_line();
            }
            if let Some(opened) = self.source.open(id)? {
                if let Some(bytes) = self.missed(&opened)? {
                    self.removed_before(id.incarnation, bytes)?;
                }
                self.current = Some(opened);
                self._claim = None;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns how many bytes were removed between the segment that was read last and this one; 0 if it isn't known.
    /// `None`: there were none.
    fn missed(&self, next: &OpenSegment) -> io::Result<Option<u64>> {
        let (id, start) = (next.id, index::read_start(&next.index)?);
        Ok(match self.done {
            Some((done, end)) if done.incarnation == id.incarnation => {
                let is_counted = start > 0 && end > 0;
                (id.number > done.number + 1).then(|| if is_counted { start.saturating_sub(end) } else { 0 })
            }
            None if !self.from_first => None,
            _ => (id.number > 0).then_some(start),
        })
    }

    /// Says that output was removed to make room before it was read.
    fn removed_before(&mut self, incarnation: Incarnation, bytes: u64) -> io::Result<()> {
        let at = layout::removed_until(&self.source.directory, self.source.stream)?.unwrap_or_default();
        let text = match bytes {
            0 => "[mill: output is missing here, it was removed to make room]\n".to_owned(),
            _ => format!("[mill: {bytes} bytes are missing here, they were removed to make room]\n"),
        };
        self.missing(at, incarnation, bytes, text);
        Ok(())
    }

    /// Leaves a segment that is read, if there is a later one. Says whether to go on reading.
    fn leave_segment(&mut self) -> io::Result<bool> {
        let Some(segment) = &mut self.current else { return Ok(true) };
        if !segment.at_end {
            let later = self.source.segments()?.last().is_some_and(|last| *last > segment.id);
            // Bytes may have come after the look at this segment and before the later one was begun.
            segment.at_end = later;
            return Ok(later);
        }
        let (id, gap, start) = (segment.id, segment.last_gap()?, index::read_start(&segment.index)?);
        self.done = Some((id, id.end(start, segment.position)));
        self._claim = self.current.take().filter(|_| self.source.lossless).map(|segment| segment.log);
        if let Some(gap) = gap {
            self.gap(gap, id.incarnation);
        }
        Ok(true)
    }

    /// Passes on the lines that end within these bytes, and keeps the beginning of the next one.
    fn feed(&mut self, mut bytes: Bytes, at: Timestamp, incarnation: Incarnation) {
        if let Some(begun) = &mut self.partial {
            // A line keeps the time of its beginning.
            let end = bytes.iter().position(|byte| *byte == b'\n').map(|end| end + 1);
            begun.bytes.extend_from_slice(&bytes.split_to(end.unwrap_or(bytes.len())));
            if end.is_none() {
                return self.cut_long_line();
            }
            self.end_line();
        }
        let lines = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        self.pass_on(at, incarnation, bytes.split_to(lines));
        if !bytes.is_empty() {
            self.partial = Some(Partial { at, incarnation, bytes: bytes.to_vec() });
        }
    }

    fn gap(&mut self, gap: Record, incarnation: Incarnation) {
        let text = format!("[mill: {} bytes were dropped here, they could not be written]\n", gap.dropped);
        self.missing(gap.at, incarnation, gap.dropped, text);
    }

    fn missing(&mut self, at: Timestamp, incarnation: Incarnation, bytes: u64, text: String) {
        self.end_line();
        self.pass_on(at, incarnation, text.into());
        if let Some(chunk) = self.ready.back_mut() {
            chunk.missing = Some(bytes);
        }
    }

    /// Ends a line without a line feed. What comes next is another line.
    fn end_line(&mut self) {
        self.flush();
        self.partial = None;
    }

    /// Passes on what there is of a line. Its rest has the same time.
    fn flush(&mut self) {
        let Some(partial) = &mut self.partial else { return };
        let (at, incarnation, bytes) = (partial.at, partial.incarnation, std::mem::take(&mut partial.bytes));
        self.pass_on(at, incarnation, bytes.into());
    }

    /// Passes on the beginning of a line that is too long to wait for its end, up to its last whole character.
    fn cut_long_line(&mut self) {
        let is_long = |partial: &&mut Partial| partial.bytes.len() > limits::LOG_LINE_BYTES_MAX;
        let Some(partial) = self.partial.as_mut().filter(is_long) else { return };
        let rest = partial.bytes.split_off(whole_characters(&partial.bytes));
        self.flush();
        if let Some(partial) = &mut self.partial {
            partial.bytes = rest;
        }
    }

    fn pass_on(&mut self, at: Timestamp, incarnation: Incarnation, bytes: Bytes) {
        if !bytes.is_empty() {
            let Source { alloc, stream, .. } = &self.source;
            let (alloc, stream) = (alloc.clone(), *stream);
            self.ready.push_back(Chunk { at, alloc, incarnation, stream, bytes, missing: None });
        }
    }
}

/// Returns the length of the bytes without an incomplete character at their end.
fn whole_characters(bytes: &[u8]) -> usize {
    let lead = bytes.iter().rev().take(3).position(|byte| *byte >= 0b1100_0000);
    let lead = lead.map(|back| bytes.len() - back - 1);
    let is_cut = |lead: &usize| {
        let last = std::str::from_utf8(bytes.get(*lead..).unwrap_or_default());
        last.is_err_and(|error| error.error_len().is_none())
    };
    lead.filter(is_cut).unwrap_or(bytes.len())
}
