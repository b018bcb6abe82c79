//! Remembers up to where output was shipped, so that a daemon goes on there after a restart.

use std::collections::BTreeMap;

use bytes::Buf as _;
use mill_drivers_telemetry::logs::{Chunk, Stream};
use mill_model::{AllocId, Timestamp};
use serde::{Deserialize, Serialize};

/// The content of the file `shipped.json`.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Positions {
    /// The beginning of the shipping that they belong to.
    pub(super) since: Timestamp,
    /// Of stdout and stderr. Each has its own, since their times needn't be in order with each other.
    pub(super) allocs: BTreeMap<AllocId, [Position; 2]>,
}

/// A place in a stream: after all output before a time, and so many bytes with that time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    at: Timestamp,
    bytes: usize,
}

impl Positions {
    /// Moves a position behind a chunk. A line about missing output is in no file, and doesn't count.
    pub(super) fn pass(&mut self, chunk: &Chunk) {
        let position = of_stream(self.allocs.entry(chunk.alloc.clone()).or_default(), chunk.stream);
        if chunk.missing.is_none() {
            let before = if position.at == chunk.at { position.bytes } else { 0 };
            *position = Position { at: chunk.at, bytes: before + chunk.bytes.len() };
        }
    }

    /// Returns the time from which an alloc's output is to be read, and a filter that leaves out what was shipped of that.
    pub(super) fn resume(&self, alloc: &AllocId) -> (Timestamp, impl FnMut(Chunk) -> Option<Chunk> + use<>) {
        let positions = self.allocs.get(alloc).copied().unwrap_or_default();
        let from = positions.iter().map(|position| position.at).min().unwrap_or_default().max(self.since);
        let mut shipped = positions;
        (from, move |mut chunk: Chunk| {
            let position = of_stream(&mut shipped, chunk.stream);
            if chunk.at < position.at {
                return None;
            }
            if chunk.at > position.at {
                // From here on all is new, also if the clock is set back.
                *position = Position::default();
            } else if chunk.missing.is_none() {
                let skipped = position.bytes.min(chunk.bytes.len());
                position.bytes -= skipped;
                chunk.bytes.advance(skipped);
            }
            (!chunk.bytes.is_empty()).then_some(chunk)
        })
    }
}

const fn of_stream([stdout, stderr]: &mut [Position; 2], stream: Stream) -> &mut Position {
    match stream {
        Stream::Stdout => stdout,
        Stream::Stderr => stderr,
    }
}

#[cfg(test)]
mod tests {
    use mill_model::Incarnation;

    use super::*;

    #[test]
    fn reading_goes_on_behind_any_chunk() {
        let alloc: AllocId = "web-7k2f".parse().unwrap();
        let (out, err) = (Stream::Stdout, Stream::Stderr);
        let chunks = [(1, out, "a\n"), (2, out, "b\n"), (1, err, "c\n"), (2, out, "b\n"), (3, err, "d\n")]
            .map(|(at, stream, text)| Chunk {
                at: Timestamp(at),
                alloc: alloc.clone(),
                incarnation: Incarnation(1),
                stream,
                bytes: text.into(),
                missing: None,
            });
        let mut positions = Positions::default();
        for (count, chunk) in (1..).zip(&chunks) {
            positions.pass(chunk);
            let (from, filter) = positions.resume(&alloc);
            let rest: Vec<Chunk> =
                chunks.iter().filter(|it| it.at >= from).cloned().filter_map(filter).collect();
            assert_eq!(rest, chunks[count..]);
        }
        let stored = r#"{"since":"1970-01-01T00:00:00.000Z","allocs":{"web-7k2f":[
            {"at":"1970-01-01T00:00:00.002Z","bytes":4},{"at":"1970-01-01T00:00:00.003Z","bytes":2}]}}"#;
        assert_eq!(serde_json::from_str::<Positions>(stored).unwrap(), positions);
    }
}
