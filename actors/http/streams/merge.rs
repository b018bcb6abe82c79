//! Merges the output of several allocs into one stream, by time.
//!
//! Lines that already exist are merged exactly: the earliest line of all goes first. Lines that are written while the
//! client watches are sent as they arrive. So a fresh line waits a moment (`Timings::log_window`) for earlier lines of
//! other allocs. An alloc that has had no output for that long delays no other. This order makes a line's [`Cursor`]
//! short: everything before it was sent, nothing after it.
//!
//! A week has more replaced containers than can be read at once. So a retained log is opened only when the merge has come to
//! the time of its first line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures::{Stream, StreamExt as _};
use mill_drivers_telemetry::logs::{Chunk, LogError};
use mill_model::{AllocId, Timestamp};
use tokio::time::Instant;

/// A place in a stream: after so much of the output of `alloc` with the time `at`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) at: Timestamp,
    pub(super) alloc: AllocId,
    pub(super) sent: Amount,
}

/// Amount of output: lines, and bytes of the line after them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Amount {
    lines: u64,
    bytes: u64,
}

impl Amount {
    const ALL: Self = Self { lines: u64::MAX, bytes: 0 };

    fn add(&mut self, output: &[u8]) {
        let lines = output.iter().filter(|byte| **byte == b'\n').count();
        let begun = output.iter().rev().take_while(|byte| **byte != b'\n').count();
        let bytes = if lines > 0 { 0 } else { self.bytes };
        *self = Self { lines: self.lines.saturating_add(count(lines)), bytes: bytes + count(begun) };
    }

    /// Takes this amount off the beginning of the output, as far as it is there.
    fn take_off(&mut self, output: &mut Bytes) {
        while self.lines > 0 && !output.is_empty() {
            let end = output.iter().position(|byte| *byte == b'\n');
            output.advance(end.map_or(output.len(), |end| end + 1));
            self.lines -= u64::from(end.is_some());
        }
        let bytes = self.bytes.min(count(output.len()));
        output.advance(usize::try_from(bytes).unwrap_or_default());
        self.bytes -= bytes;
    }
}

fn count(items: usize) -> u64 {
    u64::try_from(items).unwrap_or(u64::MAX)
}

/// A text that is no cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NoCursor;

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Earlier versions know only whole lines.
        let begun = if self.sent.bytes > 0 { format!("+{}", self.sent.bytes) } else { String::new() };
        write!(f, "{}.{}{begun}.{}", self.at.0, self.sent.lines, self.alloc)
    }
}

impl FromStr for Cursor {
    type Err = NoCursor;
    fn from_str(text: &str) -> Result<Self, NoCursor> {
        let mut parts = text.splitn(3, '.');
        let mut part = || parts.next().ok_or(NoCursor);
        let (at, sent, alloc) = (part()?, part()?, part()?);
        let (lines, bytes) = sent.split_once('+').unwrap_or((sent, "0"));
        let number = |text: &str| text.parse().map_err(|_| NoCursor);
        Ok(Self {
            at: Timestamp(number(at)?),
            sent: Amount { lines: number(lines)?, bytes: number(bytes)? },
            alloc: alloc.parse().map_err(|_| NoCursor)?,
        })
    }
}

impl Cursor {
    /// The same place in the lines of `alloc` alone.
    pub(super) fn within(&self, alloc: &AllocId) -> Self {
        Self { at: self.at, alloc: alloc.clone(), sent: self.sent_of(alloc) }
    }

    /// Returns how much of the output of `alloc` with this cursor's time was sent.
    fn sent_of(&self, alloc: &AllocId) -> Amount {
        match alloc.cmp(&self.alloc) {
            std::cmp::Ordering::Less => Amount::ALL,
            std::cmp::Ordering::Equal => self.sent,
            std::cmp::Ordering::Greater => Amount::default(),
        }
    }
}

pub(super) struct Merge<L> {
    sources: BTreeMap<AllocId, Source<L>>,
    /// Retained logs that aren't read yet, by the times of their first lines.
    unopened: BTreeMap<(Timestamp, AllocId), Source<L>>,
    /// Everything that was ever added: what is forgotten isn't read again.
    seen: BTreeSet<AllocId>,
    window: Duration,
    follow: bool,
    /// True if sources may still be added after all others have ended.
    is_open: bool,
    /// Position at which the client stopped reading before.
    from: Option<Cursor>,
    /// After the last output that the client was sent.
    at: Option<Cursor>,
    /// A source that couldn't be read, not told yet.
    failed: Option<LogError>,
}

struct Source<L> {
    lines: L,
    head: Option<Head>,
    /// Since when it has been asked for its next line.
    asked: Instant,
    /// True if the alloc had no output for a while. The merge no longer waits for it.
    is_quiet: bool,
    has_ended: bool,
    /// True if all its lines exist. The merge waits for them, however long a search takes.
    is_retained: bool,
    /// Output that the client has already: all up to a time, and so much with that time.
    sent: Option<(Timestamp, Amount)>,
}

impl<L> Source<L> {
    fn new(lines: L, sent: Option<(Timestamp, Amount)>) -> Self {
        Self {
            lines,
            head: None,
            asked: Instant::now(),
            is_quiet: false,
            has_ended: false,
            is_retained: false,
            sent,
        }
    }

    const fn is_reading_retained(&self) -> bool {
        self.is_retained && self.head.is_none() && !self.has_ended
    }
}

struct Head {
    chunk: Chunk,
    arrived: Instant,
}

enum Step {
    Give(AllocId),
    WaitUntil(Instant),
    Wait,
    Ended,
}

impl<L: Stream<Item = Result<Chunk, LogError>> + Unpin> Merge<L> {
    pub(super) fn new(window: Duration, follow: bool, from: Option<Cursor>) -> Self {
        let (sources, seen) = (BTreeMap::new(), BTreeSet::new());
        Self {
            sources,
            unopened: BTreeMap::new(),
            seen,
            window,
            follow,
            is_open: follow,
            from,
            at: None,
            failed: None,
        }
    }

    /// Creates a merge of one alloc alone: nothing has to wait for another one, and it ends with its source.
    pub(super) fn of_one(follow: bool, from: Option<Cursor>) -> Self {
        Self { is_open: false, ..Self::new(Duration::ZERO, follow, from) }
    }

    /// Returns true if the alloc is or was merged.
    pub(super) fn has(&self, alloc: &AllocId) -> bool {
        self.seen.contains(alloc)
    }

    pub(super) fn add(&mut self, alloc: AllocId, lines: L) {
        let sent = self.from.as_ref().map(|from| (from.at, from.sent_of(&alloc)));
        self.add_after(alloc, lines, sent);
    }

    /// Adds lines of which those up to where the client has been aren't there.
    pub(super) fn add_rest(&mut self, alloc: AllocId, lines: L) {
        self.add_after(alloc, lines, None);
    }

    fn add_after(&mut self, alloc: AllocId, lines: L, sent: Option<(Timestamp, Amount)>) {
        self.seen.insert(alloc.clone());
        self.sources.insert(alloc, Source::new(lines, sent));
    }

    /// Adds a retained log, which has no line before `first_at`. It isn't polled until it is needed.
    pub(super) fn add_retained(&mut self, alloc: AllocId, first_at: Timestamp, lines: L) {
        let sent = self.from.as_ref().map(|from| (from.at, from.sent_of(&alloc)));
        self.seen.insert(alloc.clone());
        self.unopened.insert((first_at, alloc), Source { is_retained: true, ..Source::new(lines, sent) });
    }

    /// Lets the merge end with its sources.
    pub(super) const fn close(&mut self) {
        self.is_open = false;
    }

    /// Opens the next retained log, if it may have the next line. Returns false if there is no need.
    fn open_retained(&mut self) -> bool {
        self.sources.retain(|_, source| !(source.is_retained && source.has_ended));
        let Some(next) = self.unopened.first_entry() else { return false };
        let (first_at, _) = next.key();
        let comes_before = |source: &Source<L>| {
            source.is_reading_retained() || source.head.as_ref().is_some_and(|head| head.chunk.at < *first_at)
        };
        if self.sources.values().any(comes_before) {
            return false;
        }
        let ((_, alloc), source) = next.remove_entry();
        self.sources.insert(alloc, source);
        true
    }

    /// Forgets the sources that `is_over` says are, once they have nothing more to say.
    pub(super) fn forget(&mut self, is_over: impl Fn(&AllocId) -> bool) {
        if !self.is_open {
            // Its sources end by themselves.
            return;
        }
        self.sources.retain(|alloc, source| source.head.is_some() || !source.is_quiet || !is_over(alloc));
    }

    /// Returns the next lines. `None` if all sources have ended and none may be added. The future may be dropped at any
    /// time without losing a line.
    pub(super) async fn next(
        &mut self,
        now: impl Fn() -> Timestamp,
    ) -> Option<Result<(AllocId, Chunk), LogError>> {
        loop {
            std::future::poll_fn(|context| Poll::Ready(self.fill(context))).await;
            if let Some(error) = self.failed.take() {
                return Some(Err(error));
            }
            if self.open_retained() {
                continue;
            }
            match self.step(now()) {
                Step::Give(alloc) => {
                    if let Some(chunk) = self.give(&alloc) {
                        return Some(Ok((alloc, chunk)));
                    }
                }
                Step::Ended => return None,
                Step::WaitUntil(until) => {
                    let _ = tokio::time::timeout_at(until, self.filled()).await;
                }
                Step::Wait => self.filled().await,
            }
        }
    }

    /// Waits until a source has something new.
    async fn filled(&mut self) {
        std::future::poll_fn(|context| if self.fill(context) { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    /// Asks every source without a line for its next; whether any had news.
    fn fill(&mut self, context: &mut Context<'_>) -> bool {
        let mut news = false;
        for source in self.sources.values_mut().filter(|source| source.head.is_none() && !source.has_ended) {
            match source.lines.poll_next_unpin(context) {
                Poll::Pending => {}
                Poll::Ready(None) => {
                    source.has_ended = true;
                    news = true;
                }
                Poll::Ready(Some(Err(error))) => {
                    source.has_ended = true;
                    self.failed = Some(error);
                    news = true;
                }
                Poll::Ready(Some(Ok(chunk))) => {
                    source.head = Some(Head { chunk, arrived: Instant::now() });
                    source.is_quiet = false;
                    news = true;
                }
            }
        }
        news
    }

    fn step(&mut self, now: Timestamp) -> Step {
        if self.sources.values().any(Source::is_reading_retained) {
            return Step::Wait;
        }
        let here = Instant::now();
        let mut waits = false;
        for source in self.sources.values_mut().filter(|source| source.head.is_none() && !source.has_ended) {
            source.is_quiet |= self.follow && source.asked + self.window <= here;
            waits |= !source.is_quiet;
        }
        let heads = self.sources.iter().filter_map(|(alloc, source)| Some((alloc, source.head.as_ref()?)));
        let earliest = heads.min_by_key(|(alloc, head)| (head.chunk.at, *alloc));
        let Some((alloc, head)) = earliest else {
            let is_over = !self.is_open && self.sources.values().all(|source| source.has_ended);
            return if is_over { Step::Ended } else { Step::Wait };
        };
        // A line waits if earlier lines of other allocs may still arrive, but never longer than the window.
        let age = if waits { Duration::ZERO } else { now.since(head.chunk.at) };
        let ripe = head.arrived + self.window.saturating_sub(age);
        match (self.follow, waits) {
            (false, true) => Step::Wait,
            (true, _) if ripe > here => Step::WaitUntil(ripe),
            _ => Step::Give(alloc.clone()),
        }
    }

    /// Takes lines out; `None`: the client has them already.
    fn give(&mut self, alloc: &AllocId) -> Option<Chunk> {
        let source = self.sources.get_mut(alloc)?;
        let mut chunk = source.head.take()?.chunk;
        source.asked = Instant::now();
        match &mut source.sent {
            Some((until, _)) if chunk.at < *until => return None,
            Some((until, sent)) if chunk.at == *until => sent.take_off(&mut chunk.bytes),
            _ => {}
        }
        (!chunk.bytes.is_empty()).then_some(chunk)
    }

    /// Notes that the client is sent this output. Returns the place after it, where a client that lost the connection
    /// goes on. Output that came too late to be in order doesn't move it back.
    pub(super) fn sent(&mut self, alloc: &AllocId, at: Timestamp, output: &[u8]) -> &Cursor {
        let start = self.from.clone().filter(|from| from.at == at && from.alloc == *alloc);
        let last = self.at.take().or(start);
        let fresh = || Cursor { at, alloc: alloc.clone(), sent: Amount::default() };
        let mut place = last.filter(|last| (last.at, &last.alloc) >= (at, alloc)).unwrap_or_else(fresh);
        if (place.at, &place.alloc) == (at, alloc) {
            place.sent.add(output);
        }
        self.at.insert(place)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::identity;

    use futures::stream::{self, BoxStream};
    use mill_drivers_telemetry::logs::Stream as LogStream;
    use mill_model::Incarnation;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Lines = BoxStream<'static, Result<Chunk, LogError>>;

    const WINDOW: Duration = Duration::from_millis(250);

    fn id(name: &str) -> AllocId {
        name.parse().unwrap()
    }

    fn line(at: u64, text: &str) -> Chunk {
        let (at, bytes) = (Timestamp(at), Bytes::copy_from_slice(text.as_bytes()));
        let (alloc, stream) = (id("x-2"), LogStream::Stdout);
        Chunk { at, alloc, incarnation: Incarnation(1), stream, bytes, missing: None }
    }

    fn kept(lines: &[(u64, &str)]) -> Lines {
        let lines: Vec<_> = lines.iter().map(|(at, text)| Ok(line(*at, text))).collect();
        stream::iter(lines).boxed()
    }

    fn sources() -> Vec<(AllocId, Lines)> {
        vec![
            (id("a-2"), kept(&[(1, "a1\n"), (5, "a2\na3\n"), (9, "a4\n")])),
            (id("b-2"), kept(&[(2, "b1\n"), (5, "b2\n"), (5, "b3\nb"), (5, "4\n")])),
            (id("c-2"), kept(&[])),
        ]
    }

    /// All output, sent in pieces of so many bytes, with the place after each.
    async fn all(from: Option<Cursor>, size: usize) -> (String, Vec<(usize, String)>) {
        let mut merge = Merge::new(WINDOW, false, from);
        for (alloc, lines) in sources() {
            merge.add(alloc, lines);
        }
        let (mut text, mut places) = (String::new(), vec![]);
        while let Some(chunk) = merge.next(|| Timestamp(100)).await {
            let (alloc, chunk) = chunk.unwrap();
            for piece in chunk.bytes.chunks(size) {
                text += std::str::from_utf8(piece).unwrap();
                places.push((text.len(), merge.sent(&alloc, chunk.at, piece).to_string()));
            }
        }
        (text, places)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_cut_after_any_byte_goes_on_with_the_next() {
        for size in [1, 3, 100] {
            let (whole, places) = all(None, size).await;
            assert_eq!(whole, "a1\nb1\na2\na3\nb2\nb3\nb4\na4\n");
            for (end, place) in places {
                let from: Cursor = place.parse().unwrap();
                assert_eq!(from.to_string(), place);
                let (rest, later) = all(Some(from), 1).await;
                assert_eq!(Some(&*rest), whole.get(end..), "cut at {place}");
                for (further, place) in later {
                    let (rest, _) = all(Some(place.parse().unwrap()), 100).await;
                    assert_eq!(Some(&*rest), whole.get(end + further..), "cut again at {place}");
                }
            }
        }
    }

    #[test]
    fn a_text_that_is_no_cursor_is_refused() {
        for bad in ["", "1", "1.2", "x.1.a-2", "1.x.a-2", "1.2.", "1.2.a", "1.2.A-2", "-1.2.a-2", "1.2+.a-2"]
        {
            assert_eq!(bad.parse::<Cursor>(), Err(NoCursor), "{bad:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fresh_line_waits_for_an_earlier_one_and_a_quiet_alloc_holds_nobody_up() {
        let mut merge: Merge<Lines> = Merge::new(WINDOW, true, None);
        let mut writers = vec![];
        for name in ["a-2", "b-2", "c-2"] {
            let (writer, reader) = mpsc::unbounded_channel();
            merge.add(id(name), UnboundedReceiverStream::new(reader).map(identity).boxed());
            writers.push(writer);
        }
        let begun = Instant::now();
        writers[1].send(Ok(line(1000, "later"))).unwrap();
        let late = writers[0].clone();
        let writing = tokio::spawn(async move {
            tokio::time::sleep(WINDOW / 2).await;
            late.send(Ok(line(999, "earlier"))).unwrap();
        });
        let first = merge.next(|| Timestamp(1000)).await.unwrap().unwrap();
        let second = merge.next(|| Timestamp(1000)).await.unwrap().unwrap();
        assert_eq!((&*first.1.bytes, &*second.1.bytes), (&b"earlier"[..], &b"later"[..]));
        assert!(begun.elapsed() <= WINDOW * 2, "{:?}", begun.elapsed());
        writing.await.unwrap();

        // An old line needn't wait, once the others are known to be quiet.
        tokio::time::timeout(WINDOW * 2, merge.next(|| Timestamp(5000))).await.unwrap_err();
        let begun = Instant::now();
        writers[2].send(Ok(line(2000, "old"))).unwrap();
        merge.next(|| Timestamp(5000)).await.unwrap().unwrap();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        merge.forget(|alloc| alloc.as_str() == "b-2");
        assert_eq!(merge.sources.keys().map(AllocId::as_str).collect::<Vec<_>>(), ["a-2", "c-2"]);
        assert!(merge.has(&id("b-2")), "what is forgotten isn't read again");
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_followed_of_one_alloc_waits_for_nothing_and_ends_with_it() {
        let mut merge: Merge<Lines> = Merge::of_one(true, None);
        merge.add(id("a-2"), kept(&[(1000, "last\n")]));
        let begun = Instant::now();
        assert_eq!(merge.next(|| Timestamp(1000)).await.unwrap().unwrap().1.bytes, "last\n");
        assert!(merge.next(|| Timestamp(1000)).await.is_none());
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_that_fails_says_so() {
        let mut merge: Merge<Lines> = Merge::new(WINDOW, false, None);
        merge.add(id("a-2"), stream::iter([Err(LogError::Interrupted)]).boxed());
        assert!(merge.next(|| Timestamp(0)).await.unwrap().is_err());
        assert!(merge.next(|| Timestamp(0)).await.is_none());
    }
}
