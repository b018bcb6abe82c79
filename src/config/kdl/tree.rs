//! Defines the parts of a KDL document, each with its place in the file.

use super::numbers::integer;
use crate::raw_diagnostic::ErrorGuaranteed;
use crate::span::Span;

/// A node: a name, entries, perhaps a block.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) name: Text,
    /// `(u8)`: read, and then refused by the grammar, which has no use for it.
    pub(crate) annotation: Option<Span>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) block: Option<Block>,
    /// From the name to the end of the last entry; the block is left out, so that an underline stays short.
    pub(crate) span: Span,
}

/// The nodes between `{` and `}`.
#[derive(Debug, Clone)]
pub(crate) struct Block {
    pub(crate) nodes: Vec<Node>,
    /// The opening brace.
    pub(crate) span: Span,
}

/// A value after a node's name: alone (an argument) or with a key (a property).
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) key: Option<Text>,
    pub(crate) annotation: Option<Span>,
    pub(crate) value: Value,
    /// Of the value.
    pub(crate) span: Span,
}

/// A string and where it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Text {
    pub(crate) value: String,
    pub(crate) span: Span,
    /// Offset of `value` in the file if it is written there unchanged, without escapes. A part of it can then be
    /// underlined.
    pub(crate) verbatim: Option<usize>,
}

impl Text {
    /// Returns the place of bytes `offset..offset + length` of the value, or the place of the whole value if the
    /// exact one is unknown.
    pub(crate) fn place_of(&self, offset: usize, length: usize) -> Span {
        match self.verbatim {
            Some(start) => Span::new(start, start + self.value.len()).part(offset, length),
            None => self.span,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Value {
    Text(Text),
    /// As written; a sign, digits, `_`, `.`, an exponent or a radix prefix, well-formed.
    Number(String),
    Bool(bool),
    Null,
    /// `#inf`, `#-inf`, `#nan`
    NotFinite,
    /// Not readable. The complaint has been made.
    Bad(ErrorGuaranteed),
}

impl Value {
    /// Returns the kind of the value, for complaints.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Text(_) => "a string",
            Self::Number(number) if integer(number).is_none() => "a number with a fraction or an exponent",
            Self::Number(_) => "a number",
            Self::NotFinite => "infinity",
            Self::Bool(true) => "`#true`",
            Self::Bool(false) => "`#false`",
            Self::Null => "`#null`",
            Self::Bad(_) => "an invalid value",
        }
    }
}
