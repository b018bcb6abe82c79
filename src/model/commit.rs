//! Describes the Git commit from which a deploy was made.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::COMMIT_TEXT_CHARS_MAX;
use crate::text::cut;

/// Digits of a hash in tables, as Git shows them.
const SHORT_ID_CHARS: usize = 7;

/// The commit that a client had checked out. The cluster doesn't verify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Commit {
    /// The commit's full hash.
    pub id: String,
    /// The first line of its message.
    pub message: String,
    /// The name of its author.
    pub author: String,
    /// True if tracked files had uncommitted changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dirty: bool,
}

impl Commit {
    /// Cuts each text to one short line, since every node keeps the commit in memory.
    #[must_use]
    pub fn shortened(self) -> Self {
        let short =
            |text: &str| cut(text.lines().next().unwrap_or_default().to_owned(), COMMIT_TEXT_CHARS_MAX);
        Self { id: short(&self.id), message: short(&self.message), author: short(&self.author), ..self }
    }
}

/// `3f9c2ab`, or `3f9c2ab-dirty` as `git describe` has it.
impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.SHORT_ID_CHARS$}{}", self.id, if self.is_dirty { "-dirty" } else { "" })
    }
}
