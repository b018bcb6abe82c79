//! Defines the patterns that select a token's projects.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::names::{NameError, ProjectName, check_label};

/// The name of a project, or the beginning of names followed by `*`: `notes-pr-*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ProjectPattern(String);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PatternError {
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("a pattern has one `*`, at its end and after at least one character, such as `notes-pr-*`")]
    Wildcard,
}

impl ProjectPattern {
    /// The copy in which a project is rehearsed counts as that project.
    pub fn matches(&self, project: &ProjectName) -> bool {
        let owner = project.rehearsed().unwrap_or(project.as_str());
        match self.0.strip_suffix('*') {
            Some(prefix) => owner.starts_with(prefix),
            None => self.0 == owner || self.0 == project.as_str(),
        }
    }

    /// Returns the one project that it names. `None` if it ends with `*`.
    pub fn exact(&self) -> Option<ProjectName> {
        self.0.parse().ok()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ProjectPattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        match text.split_once('*') {
            None => check_label(text)?,
            // The shortest name that the prefix begins must be valid.
            Some((prefix, "")) if prefix.ends_with('-') => check_label(&format!("{prefix}0"))?,
            Some((prefix, "")) if !prefix.is_empty() => check_label(prefix)?,
            Some(_) => return Err(PatternError::Wildcard),
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for ProjectPattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<Self, PatternError> {
        text.parse()
    }
}

impl From<ProjectName> for ProjectPattern {
    fn from(name: ProjectName) -> Self {
        Self(name.into())
    }
}

impl From<ProjectPattern> for String {
    fn from(pattern: ProjectPattern) -> Self {
        pattern.0
    }
}

impl fmt::Display for ProjectPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_by_prefix_and_a_name_only_itself() {
        for (pattern, project, expected) in [
            ("notes-pr-*", "notes-pr-42", true),
            ("notes-pr-*", "notes", false),
            ("notes-pr-*", "notes-prod", false),
            ("notes-pr-*", "my-notes-pr-1", false),
            ("notes*", "notes", true),
            ("notes", "notes", true),
            ("notes", "notes-pr-42", false),
        ] {
            let parsed: ProjectPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(&project.parse().unwrap()), expected, "{pattern} {project}");
        }
    }

    #[test]
    fn wildcard_stands_only_after_a_valid_prefix() {
        for wrong in ["", "*", "-*", "*-pr", "a*b", "a**", "Notes-*", "notes-", "a?"] {
            assert!(wrong.parse::<ProjectPattern>().is_err(), "{wrong}");
        }
    }
}
