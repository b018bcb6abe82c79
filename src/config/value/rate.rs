//! Rates of requests: `100/s`, `20/5m`.

use std::time::Duration;

use mill_model::route::RateLimit;

use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;

/// A node remembers a client for the time of a limit, and forgets all when its plane is replaced.
const TIMES: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

pub(crate) fn read(text: &Spanned<String>, out: &mut DiagnosticSink) -> Result<RateLimit, ErrorGuaranteed> {
    rate(&text.value).ok_or_else(|| {
        let finding = RawDiagnostic::new(
            Code::BadRate,
            text.span,
            format!("{} isn't a valid rate", quote(&text.value)),
        );
        out.error(finding.hint("for example \"50/s\", \"600/m\" or \"10/15m\""))
    })
}

fn rate(text: &str) -> Option<RateLimit> {
    let (requests, per) = text.split_once('/')?;
    let per = per.trim();
    let per = humantime::parse_duration(per).or_else(|_| humantime::parse_duration(&format!("1{per}"))).ok();
    // nginx writes `10r/s`.
    let requests = requests.trim().trim_end_matches('r').parse().ok()?;
    let per = Duration::from_millis(per?.as_millis().try_into().ok()?);
    TIMES.contains(&per).then_some(RateLimit { requests, per })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_people_write_them() {
        for (text, read) in
            [("50/s", "50/1s"), ("10r/m", "10/1m"), ("5 / hour", "5/1h"), ("10/15m", "10/15m")]
        {
            assert_eq!(rate(text).unwrap().to_string(), read);
        }
        for text in ["50", "0/s", "-1/s", "5/", "5/0s", "5/ms", "5/2d", "1.5/s"] {
            assert_eq!(rate(text), None, "{text}");
        }
    }
}
