//! Makes the ingress a part of traces (<https://www.w3.org/TR/trace-context/>).
//!
//! A request that isn't traced passes as it came, so a program's own sampling goes on as before.

use std::sync::{Mutex, PoisonError};

use http::{HeaderMap, HeaderName};
use mill_model::limits::SPANS_KEPT_MAX;
use mill_model::traffic::RequestSpan;

pub(super) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
pub(super) const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

const SAMPLED: u8 = 1;

/// The place of a request's span in its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) trace: u128,
    pub(super) id: u64,
    pub(super) parent: Option<u64>,
}

impl SpanContext {
    /// Decides whether a request is traced: as its visitor has decided, else by lot.
    pub(super) fn of(headers: &HeaderMap, per_million: u32, random: impl Fn() -> u64) -> Option<Self> {
        if per_million == 0 {
            return None;
        }
        let (trace, parent) = match headers.get(TRACEPARENT).and_then(|value| parse(value.to_str().ok()?)) {
            Some((trace, parent, flags)) => (flags & SAMPLED != 0).then_some((trace, Some(parent)))?,
            None if random() % 1_000_000 < u64::from(per_million) => {
                (u128::from(random()) << 64 | u128::from(random().max(1)), None)
            }
            None => return None,
        };
        Some(Self { trace, id: random().max(1), parent })
    }

    /// The `traceparent` for the replica.
    pub(super) fn header(self) -> String {
        format!("00-{:032x}-{:016x}-{SAMPLED:02x}", self.trace, self.id)
    }
}

/// Reads the trace, the parent and the flags. A later version of the header may have further fields.
fn parse(text: &str) -> Option<(u128, u64, u8)> {
    let mut fields = text.split('-');
    let mut number = |digits: usize| {
        let is_hex = |field: &&str| {
            field.len() == digits && field.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        };
        u128::from_str_radix(fields.next().filter(is_hex)?, 16).ok()
    };
    let (version, trace, parent, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
    let is_valid = version != 0xff && trace != 0 && parent != 0 && (version > 0 || fields.next().is_none());
    is_valid.then_some((trace, parent.try_into().ok()?, flags.try_into().ok()?))
}

/// Spans that wait for the daemon. Those beyond the limit are dropped.
#[derive(Debug, Default)]
pub(super) struct Spans(Mutex<Vec<RequestSpan>>);

impl Spans {
    pub(super) fn add(&self, span: RequestSpan) {
        let mut spans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if spans.len() < SPANS_KEPT_MAX {
            spans.push(span);
        }
    }

    pub(super) fn take(&self) -> Vec<RequestSpan> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visitor_decides_with_a_valid_header_and_the_lot_without() {
        let (trace, parent) = ("000000000000000000000000000000ab", "00000000000000cd");
        let (continued, begun) = (Some((0xab, Some(0xcd))), Some((7 << 64 | 7, None)));
        for (header, per_million, wanted) in [
            (format!("00-{trace}-{parent}-01"), 1, continued),
            (format!("01-{trace}-{parent}-03-more"), 1, continued),
            (format!("00-{trace}-{parent}-01"), 0, None),
            (format!("00-{trace}-{parent}-00"), 1_000_000, None),
            (String::new(), 7, None),
            (String::new(), 8, begun),
            (format!("00-{trace}-{parent}-01-more"), 8, begun),
            (format!("ff-{trace}-{parent}-01"), 8, begun),
            (format!("00-{}-{parent}-01", trace.to_uppercase()), 8, begun),
            (format!("00-{trace}-0000000000000000-01"), 8, begun),
        ] {
            let headers = HeaderMap::from_iter([(TRACEPARENT, header.parse().unwrap())]);
            let context = SpanContext::of(&headers, per_million, || 7);
            assert_eq!(context.map(|it| (it.trace, it.parent)), wanted, "{header}");
        }
    }
}
