//! Reads both streams of an alloc as one, by time, from where a query begins.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Buf as _;
use mill_model::{AllocId, Timestamp, limits};
use tokio_util::sync::CancellationToken;

use super::cursor::{Cursor, OpenSegment, Source};
use super::index::{self, Record};
use super::layout::SegmentId;
use super::search::Scanner;
use super::{Chunk, Pattern, Query, Stream};

/// Chunks, and bytes of them, that one step reads: what waits in memory for a slow reader.
const BATCH_CHUNKS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Bytes up to which matching lines are joined: those of a chunk that is read without a search.
const MATCHES_BYTES_MAX: usize = 64 << 10;

/// Bytes read at a time, backwards.
const BLOCK_BYTES: u64 = 16 << 10;

/// Both streams of an alloc.
pub(super) struct Merge {
    cursors: Vec<Cursor>,
    heads: Vec<Head>,
    /// Lines without their ends.
    rest: VecDeque<Chunk>,
    times: RangeInclusive<Timestamp>,
    pattern: Option<Pattern>,
    /// Lines still to be left out.
    skip: usize,
}

/// Next lines of a stream, as far as known.
#[derive(Default)]
enum Head {
    /// Not looked at yet.
    #[default]
    Unknown,
    Lines(Chunk),
    /// Nothing more: not looked at again before the next batch, since a look reads the directory.
    Dry,
}

pub(super) struct Batch {
    pub(super) chunks: Vec<Chunk>,
    /// There is no more as yet.
    pub(super) ended: bool,
    /// A line has begun and waits for its end.
    pub(super) partial: bool,
}

impl Batch {
    /// Adds the matches of a search. Those with the same time share a chunk, since each chunk costs an event of the API.
    fn add_matches(&mut self, chunk: Chunk) {
        let origin = |chunk: &Chunk| (chunk.at, chunk.incarnation, chunk.stream, chunk.missing);
        let has_room = |last: &Chunk| last.bytes.len() + chunk.bytes.len() <= MATCHES_BYTES_MAX;
        match self.chunks.last_mut() {
            Some(last) if chunk.missing.is_none() && origin(last) == origin(&chunk) && has_room(last) => {
                let mut bytes = Vec::from(std::mem::take(&mut last.bytes));
                bytes.extend_from_slice(&chunk.bytes);
                last.bytes = bytes.into();
            }
            _ => self.chunks.push(chunk),
        }
    }
}

impl Merge {
    /// Both streams, from where `query` begins.
    pub(super) fn open(
        directory: &Path,
        alloc: &AllocId,
        query: &Query,
        cancelled: &CancellationToken,
    ) -> io::Result<Self> {
        let until = query.until.unwrap_or(Timestamp(u64::MAX));
        let source = |stream| Source {
            directory: directory.to_owned(),
            alloc: alloc.clone(),
            stream,
            runs: query.runs,
            lossless: query.lossless,
            until,
        };
        let sources = Stream::ALL.map(source);
        let from_place = || -> io::Result<Self> {
            let cursors = sources.iter().map(|source| begin(source, query, cancelled));
            let cursors: Vec<Cursor> = cursors.collect::<io::Result<_>>()?;
            let heads = cursors.iter().map(|_| Head::Unknown).collect();
            let (times, pattern) = (query.since.unwrap_or_default()..=until, query.pattern.clone());
            Ok(Self { cursors, heads, rest: VecDeque::new(), times, pattern, skip: 0 })
        };
        let mut merge = from_place()?;
        if let Some(tail) = query.tail {
            // Each stream begins with its own last lines: what is too many of both together is skipped.
            merge.skip = from_place()?.count()?.saturating_sub(tail);
        }
        Ok(merge)
    }

    fn count(mut self) -> io::Result<usize> {
        let mut count = 0;
        while let Some(chunk) = self.next(true)? {
            count += lines(&chunk);
        }
        self.finish()?;
        while let Some(chunk) = self.next(true)? {
            count += lines(&chunk);
        }
        Ok(count)
    }

    /// Reads some lines. `is_last`: nothing more will be written, so what stands at the end without a line feed counts.
    pub(super) fn batch(&mut self, is_last: bool) -> io::Result<Batch> {
        let mut batch = Batch { chunks: vec![], ended: false, partial: false };
        for head in self.heads.iter_mut().filter(|head| matches!(head, Head::Dry)) {
            *head = Head::Unknown;
        }
        let mut bytes = 0;
        while batch.chunks.len() < BATCH_CHUNKS_MAX && bytes < BATCH_BYTES_MAX {
            let mut chunk = self.next(is_last)?;
            if chunk.is_none() && is_last {
                self.finish()?;
                chunk = self.next(is_last)?;
            }
            let Some(chunk) = chunk else {
                batch.ended = true;
                batch.partial = self.cursors.iter().any(Cursor::has_partial);
                break;
            };
            if let Some(chunk) = self.without_skipped(chunk) {
                bytes += chunk.bytes.len();
                match self.pattern {
                    Some(_) => batch.add_matches(chunk),
                    None => batch.chunks.push(chunk),
                }
            }
        }
        Ok(batch)
    }

    /// Cuts off the lines that are to be left out; `None` if all of them are.
    fn without_skipped(&mut self, mut chunk: Chunk) -> Option<Chunk> {
        if self.skip == 0 {
            return Some(chunk);
        }
        if let Some(skip) = self.skip.checked_sub(lines(&chunk)) {
            self.skip = skip;
            return None;
        }
        for _ in 0..std::mem::take(&mut self.skip) {
            let end = chunk.bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            chunk.bytes.advance(end);
        }
        Some(chunk)
    }

    /// Lines that have begun and don't seem to go on: a prompt, a progress bar.
    pub(super) fn flush(&mut self) {
        self.rest.extend(self.cursors.iter_mut().filter_map(Cursor::flushed));
    }

    fn next(&mut self, is_last: bool) -> io::Result<Option<Chunk>> {
        loop {
            for (cursor, head) in self.cursors.iter_mut().zip(&mut self.heads) {
                if matches!(head, Head::Unknown) {
                    *head = cursor.next(is_last)?.map_or(Head::Dry, Head::Lines);
                }
            }
            // The beginning of a line comes before what has been printed since.
            let Some(chunk) = self.rest.pop_front().or_else(|| self.earliest()) else { return Ok(None) };
            if let Some(selected) = self.select(chunk) {
                return Ok(Some(selected));
            }
        }
    }

    fn select(&self, chunk: Chunk) -> Option<Chunk> {
        match &self.pattern {
            _ if !self.times.contains(&chunk.at) => None,
            Some(pattern) => pattern.select(chunk),
            None => Some(chunk),
        }
    }

    fn earliest(&mut self) -> Option<Chunk> {
        let order = |head: &&mut Head| match head {
            Head::Lines(chunk) => Some((chunk.at, chunk.stream)),
            Head::Unknown | Head::Dry => None,
        };
        let heads = self.heads.iter_mut().filter(|head| matches!(head, Head::Lines(_)));
        match heads.min_by_key(order).map(std::mem::take) {
            Some(Head::Lines(chunk)) => Some(chunk),
            _ => None,
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        for cursor in &mut self.cursors {
            self.rest.extend(cursor.rest()?);
        }
        self.rest.make_contiguous().sort_by_key(|chunk| (chunk.at, chunk.stream));
        Ok(())
    }
}

/// Returns how many lines end in a chunk. One without a line feed ends with its run, unless it is only the beginning of a
/// line that is too long for one chunk.
fn lines(chunk: &Chunk) -> usize {
    let is_end = chunk.is_open() && chunk.bytes.len() <= limits::LOG_LINE_BYTES_MAX;
    chunk.bytes.iter().filter(|byte| **byte == b'\n').count() + usize::from(is_end)
}

/// A cursor where a query begins.
fn begin(source: &Source, query: &Query, cancelled: &CancellationToken) -> io::Result<Cursor> {
    let segments = source.segments()?;
    // The last lines that pass a filter may be anywhere.
    let tail = query.tail.filter(|tail| *tail == 0 || query.pattern.is_none() && query.until.is_none());
    let place = match (tail, query.since) {
        (Some(tail), _) => tail_place(source, &segments, tail.max(1))?,
        (None, Some(since)) => since_place(source, &segments, since)?,
        (None, None) => None,
    };
    let from_first = query.follow && query.tail.is_none() && query.since.is_none();
    let mut cursor = Cursor::new(source.clone(), place, from_first && !query.marks_removed)?;
    if query.marks_removed {
        cursor.mark_removed(segments.first().map(|first| first.incarnation).unwrap_or_default())?;
    }
    if let Some(pattern) = &query.pattern {
        cursor.search(Scanner::new(pattern.clone(), cancelled.clone()));
    }
    Ok(cursor)
}

/// Finds the start of the last `lines` lines, or an earlier place. `None` for the beginning of the output.
fn tail_place(source: &Source, segments: &[SegmentId], lines: usize) -> io::Result<Option<OpenSegment>> {
    let mut found = 0;
    let mut last_byte = true;
    let mut later: Option<SegmentId> = None;
    for id in segments.iter().rev() {
        let Some(mut opened) = source.open(*id)? else { break };
        // The end of a run ends its last line too.
        last_byte |= later.is_some_and(|later| later.incarnation != id.incarnation);
        later = Some(*id);
        let mut end = opened.log.metadata()?.len();
        while end > 0 {
            let start = end.saturating_sub(BLOCK_BYTES);
            let mut block = vec![0; usize::try_from(end - start).unwrap_or_default()];
            opened.log.read_exact_at(&mut block, start)?;
            for (offset, byte) in block.iter().enumerate().rev() {
                // The line feed that ends the last line of all begins no other.
                if *byte == b'\n' && !std::mem::take(&mut last_byte) {
                    found += 1;
                    if found == lines {
                        let after = start + u64::try_from(offset).unwrap_or_default() + 1;
                        opened.seek(after)?;
                        return Ok(Some(opened));
                    }
                } else {
                    last_byte = false;
                }
            }
            end = start;
        }
    }
    Ok(None)
}

/// Finds the start of the lines since `since`, or an earlier place.
fn since_place(source: &Source, segments: &[SegmentId], since: Timestamp) -> io::Result<Option<OpenSegment>> {
    for id in segments {
        let Some(mut opened) = source.open(*id)? else { continue };
        let records = index::count(&opened.index)?;
        let earlier = index::partition(&opened.index, |record| record.at < since)?;
        let before = earlier.checked_sub(1).map(|last| index::read(&opened.index, last)).transpose()?;
        let covered = before.flatten().map_or(0, |record: Record| record.end);
        let data = opened.log.metadata()?;
        let later = earlier < records || data.len() > covered;
        let touched = data.modified().map(Timestamp::from).unwrap_or_default();
        if later && (earlier < records || touched >= since) {
            let start = next_line_start(&opened, covered)?;
            opened.seek(start)?;
            return Ok(Some(opened));
        }
    }
    // Nothing yet: at the end of all.
    let Some(mut opened) = segments.last().map(|id| source.open(*id)).transpose()?.flatten() else {
        return Ok(None);
    };
    let end = opened.log.metadata()?.len();
    opened.seek(end)?;
    Ok(Some(opened))
}

/// The first line's beginning at or after `offset`.
fn next_line_start(opened: &OpenSegment, offset: u64) -> io::Result<u64> {
    let Some(mut at) = offset.checked_sub(1) else { return Ok(0) };
    let mut block = vec![0; usize::try_from(BLOCK_BYTES).unwrap_or_default()];
    loop {
        let read = opened.log.read_at(&mut block, at)?;
        let found = block.iter().take(read).position(|byte| *byte == b'\n');
        if let Some(found) = found {
            return Ok(at + u64::try_from(found).unwrap_or_default() + 1);
        }
        at += u64::try_from(read).unwrap_or_default();
        if read == 0 {
            return Ok(at);
        }
    }
}
