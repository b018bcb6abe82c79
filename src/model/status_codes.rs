//! The answers of a web server that a health check takes for healthy.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The status codes of final answers (RFC 9110 §15).
const FINAL: std::ops::RangeInclusive<u16> = 200..=599;

/// A range of HTTP status codes: `200` or `200-299`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StatusCodes {
    first: u16,
    last: u16,
}

/// A text that is no range of status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("expected a number from 200 to 599, or a range such as 200-299")]
pub struct StatusCodesError;

impl StatusCodes {
    /// The range from `first` to `last`, both included.
    ///
    /// # Errors
    /// No answer has these codes.
    pub fn new(first: u16, last: u16) -> Result<Self, StatusCodesError> {
        match first <= last && FINAL.contains(&first) && FINAL.contains(&last) {
            true => Ok(Self { first, last }),
            false => Err(StatusCodesError),
        }
    }

    pub const fn first(self) -> u16 {
        self.first
    }

    pub const fn last(self) -> u16 {
        self.last
    }

    pub const fn contains(self, status: u16) -> bool {
        self.first <= status && status <= self.last
    }

    /// Returns true for the range that applies if the config names none.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for StatusCodes {
    /// Successes and redirects.
    fn default() -> Self {
        Self { first: 200, last: 399 }
    }
}

impl fmt::Display for StatusCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

impl FromStr for StatusCodes {
    type Err = StatusCodesError;
    fn from_str(text: &str) -> Result<Self, StatusCodesError> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let code = |text: &str| text.parse().map_err(|_| StatusCodesError);
        Self::new(code(first)?, code(last)?)
    }
}

impl TryFrom<String> for StatusCodes {
    type Error = StatusCodesError;
    fn try_from(text: String) -> Result<Self, StatusCodesError> {
        text.parse()
    }
}

impl From<StatusCodes> for String {
    fn from(codes: StatusCodes) -> Self {
        codes.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_reads_back_what_it_prints_and_includes_both_ends() {
        for text in ["200", "200-299", "401", "200-599"] {
            assert_eq!(text.parse::<StatusCodes>().unwrap().to_string(), text);
        }
        let codes: StatusCodes = "200-204".parse().unwrap();
        assert_eq!([199, 200, 204, 205].map(|status| codes.contains(status)), [false, true, true, false]);
        for bad in ["", "2xx", "99", "100", "600", "299-200", "200-", "-299", "200-299-300", "200 - 299"] {
            assert_eq!(bad.parse::<StatusCodes>(), Err(StatusCodesError), "{bad}");
        }
    }
}
