//! Counts the bytes of request bodies that arrive on an HTTP/2 connection (RFC 9113 §4.1).
//!
//! # Why
//! A client whose upload waits for the application is silent, like one that has stalled. The difference is whether the ingress still
//! holds bytes of it, and neither pingora nor h2 tells that.

use super::visitor::HTTP2_PREFACE;

const HEADER_BYTES: usize = 9;
const DATA: u8 = 0;

#[derive(Debug)]
pub(super) struct DataFrames {
    header: Vec<u8>,
    /// The rest of the preface or of a frame's payload.
    remaining: usize,
    is_data: bool,
    /// The payload of all DATA frames so far.
    pub(super) received: u64,
}

impl DataFrames {
    pub(super) const fn new() -> Self {
        Self { header: vec![], remaining: HTTP2_PREFACE.len(), is_data: false, received: 0 }
    }

    /// Takes the next bytes from the client.
    pub(super) fn scan(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let wanted = if self.remaining > 0 { self.remaining } else { HEADER_BYTES - self.header.len() };
            let (part, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;

            if self.remaining > 0 {
                self.remaining -= part.len();
                self.received += if self.is_data { part.len() as u64 } else { 0 };
                continue;
            }
            self.header.extend_from_slice(part);
            if let [high, middle, low, kind, _, _, _, _, _] = *self.header {
                self.remaining = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.is_data = kind == DATA;
                self.header.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_payloads_of_data_frames_count_however_the_bytes_are_split() {
        let frame = |kind: u8, length: u16| {
            let [middle, low] = length.to_be_bytes();
            [vec![0, middle, low, kind, 0, 0, 0, 0, 1], vec![0; length.into()]].concat()
        };
        let bytes = [
            HTTP2_PREFACE.to_vec(),
            frame(4, 0),
            frame(1, 20),
            frame(DATA, 300),
            frame(6, 8),
            frame(DATA, 5),
        ];
        for size in [1, 7, 1000] {
            let mut frames = DataFrames::new();
            bytes.concat().chunks(size).for_each(|chunk| frames.scan(chunk));
            assert_eq!(frames.received, 305);
        }
    }
}
