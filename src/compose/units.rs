//! Reads numbers, sizes and durations as Compose writes them.

use std::time::Duration;

/// Returns the text that Compose makes of a YAML number. `None` if `written` is no number.
pub(crate) fn number(written: &str) -> Option<String> {
    let is_numeric = |c: char| c.is_ascii_digit() || "+-.".contains(c);
    let plain = written.starts_with(is_numeric).then(|| written.replace('_', ""))?;
    let (sign, digits) =
        plain.strip_prefix('-').map_or((1, plain.strip_prefix('+').unwrap_or(&plain)), |rest| (-1, rest));
    let prefixes = [("0x", 16), ("0X", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let (digits, radix) =
        prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)))?;
    if let (Ok(whole), false) = (u64::from_str_radix(digits, radix), digits.starts_with('+')) {
        return Some((sign * i128::from(whole)).to_string());
    }
    let is_decimal = plain.chars().all(|c| is_numeric(c) || "eE".contains(c));
    plain.parse().ok().filter(|number: &f64| is_decimal && number.is_finite()).map(fraction)
}

/// Returns the bytes of `512m`, `1.5GB`, `64MiB` or `1024`. Units count by 1024.
pub(crate) fn bytes(written: &str) -> Option<u64> {
    let lower = written.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == ' ');
    let unit = lower.strip_prefix(digits)?.trim_start();
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let power = ["", "k", "m", "g", "t", "p"]
        .iter()
        .position(|known| *known == unit.strip_suffix('i').unwrap_or(unit))?;
    whole(digits.parse::<f64>().ok()? * 1024_f64.powi(i32::try_from(power).ok()?))
}

/// Reads `1m30s`, `1.5h` or `0`.
pub(crate) fn duration(written: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 9] = [
        ("ns", 1.0),
        ("us", 1e3),
        ("µs", 1e3),
        ("ms", 1e6),
        ("s", 1e9),
        ("m", 60e9),
        ("h", 3600e9),
        ("d", 86_400e9),
        ("w", 604_800e9),
    ];
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let (mut rest, mut nanoseconds) = (if written == "0" { "0s" } else { written }, 0.0);
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_digit(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_digit).unwrap_or(tail.len()));
        nanoseconds += number.parse::<f64>().ok()? * UNITS.iter().find(|(name, _)| *name == unit)?.1;
        if tail.is_empty() {
            return whole(nanoseconds.round()).map(Duration::from_nanos);
        }
        rest = tail;
    }
}

/// Cuts the fraction off a number that is neither negative nor too large.
pub(crate) fn whole(number: f64) -> Option<u64> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "within the bounds checked here"
    )]
    (0.0..1e19).contains(&number).then_some(number as u64)
}

/// Writes a number as Go's `%v` does.
fn fraction(number: f64) -> String {
    let scientific = format!("{number:e}");
    let parts =
        scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    match parts {
        Some((digits, power)) if !(-4..6).contains(&power) => format!("{digits}e{power:+03}"),
        _ => number.to_string(),
    }
}
