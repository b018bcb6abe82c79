//! Describes the device behind an output, and paints text for it.

use std::borrow::Cow;

use mill_model::Timestamp;

use super::escape;
use super::hints::Scope;

/// Capabilities of the device behind an output.
#[derive(Debug, Clone)]
pub struct Terminal {
    /// Columns; `None`: it is no terminal, lines may be of any length.
    pub width: Option<usize>,
    pub colour: bool,
    /// Current time, so that rendering needs no clock.
    pub now: Timestamp,
    /// The options that suggested commands must repeat.
    pub scope: Scope,
}

/// Colours, by what they are used for everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Colour {
    Green,
    /// Not well yet, or not any more.
    Yellow,
    Red,
    /// Help, and work in progress.
    Cyan,
    /// Beside the point.
    Grey,
    Bold,
}

impl Colour {
    pub(crate) const ALL: [Self; 6] =
        [Self::Green, Self::Yellow, Self::Red, Self::Cyan, Self::Grey, Self::Bold];

    /// Returns the parameters of its escape sequence (ECMA-48 §8.3.117).
    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::Green => "32",
            Self::Yellow => "33",
            Self::Red => "1;31",
            Self::Cyan => "36",
            Self::Grey => "90",
            Self::Bold => "1",
        }
    }
}

impl Terminal {
    /// No terminal, no colours, the first moment of time.
    pub const fn plain() -> Self {
        Self { width: None, colour: false, now: Timestamp(0), scope: Scope::NONE }
    }

    /// `text` in a colour, if colours are wanted.
    pub(crate) fn paint<'a>(&self, colour: Colour, text: &'a str) -> Cow<'a, str> {
        if !self.colour || text.is_empty() {
            return Cow::Borrowed(text);
        }
        Cow::Owned(format!("\x1b[{}m{text}\x1b[0m", colour.code()))
    }

    pub(crate) fn escape(&self, text: &str) -> String {
        escape::output(text, self.colour)
    }
}

/// `text` without what a terminal would obey: control characters, save tabs, and the escape sequences that set
/// colours and move the cursor (ECMA-48 §5.4).
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    if !text.chars().any(|c| c.is_control() && c != '\t') {
        return Cow::Borrowed(text);
    }
    let mut kept = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        if c == '\x1b' && rest.next_if_eq(&'[').is_some() {
            while rest.next().is_some_and(|c| !('@'..='~').contains(&c)) {}
        } else if !c.is_control() || c == '\t' {
            kept.push(c);
        }
    }
    Cow::Owned(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printable_moves_no_cursor() {
        for (text, shown) in [
            ("plain\ttext é", "plain\ttext é"),
            ("\x1b[1;31mred\x1b[0m", "red"),
            ("\x1b[2J\x07bell\r\n", "bell"),
            ("\x1b]0;title", "]0;title"),
            ("cut \x1b[", "cut "),
            ("\u{9b}31m", "31m"),
        ] {
            assert_eq!(printable(text), shown, "{text:?}");
        }
    }
}
