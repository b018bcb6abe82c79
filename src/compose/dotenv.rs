//! Reads files of variables: `.env` and those of `env_file`.
//!
//! No complaint quotes a line: it may hold a password.

use std::collections::BTreeMap;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span};

use crate::Variables;
use crate::passwords::VariableNotes;
use crate::report::{FatalError, Report};
use crate::substitute::Substitution;

/// Values by name, each with the place of its name.
pub(crate) type Assignments = BTreeMap<String, (String, Span)>;

pub(crate) struct EnvFile<'a> {
    pub(crate) text: &'a str,
    /// Offset of its first byte.
    pub(crate) start: usize,
    /// True if quotes, `#` and `$` have no meaning in values.
    pub(crate) is_raw: bool,
}

impl EnvFile<'_> {
    /// Adds its variables to `found`. Values may name those of `outer`, then those that were found before.
    pub(crate) fn read(
        &self,
        outer: &Variables,
        found: &mut Assignments,
        notes: &mut VariableNotes,
        report: &mut Report,
    ) -> Result<(), FatalError> {
        let mut rest = self.text.trim_start();
        while !rest.is_empty() {
            let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
            let at = self.start + self.text.len() - rest.len();
            let head = line.split(['=', ':']).next().unwrap_or_default();
            let span = Span::new(at, at + head.len());
            let name = head.strip_prefix("export ").unwrap_or(head).trim();
            let behind = rest.get(head.len() + 1..).filter(|_| head.len() < line.len());
            rest = next;
            let value = match behind {
                _ if line.starts_with('#') => None,
                _ if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) => {
                    let problem = RawDiagnostic::new(
                        Code::BadEnvFile,
                        span,
                        "this line doesn't begin with a variable's name",
                    );
                    report.error(
                        problem.hint("put a value of several lines into quotes, and `#` before a comment"),
                    );
                    None
                }
                None => outer.get(name).cloned().or_else(|| notes.fallback(name).map(str::to_owned)),
                Some(_) if self.is_raw => line.get(head.len() + 1..).map(str::to_owned),
                Some(behind) => {
                    let Some((template, tail)) = value(behind) else {
                        let problem =
                            RawDiagnostic::new(Code::BadEnvFile, span, "this value's quote isn't closed");
                        return Err(report
                            .abort(problem.hint("close it, or write `\\\"` for a quote within the value")));
                    };
                    rest = tail;
                    let lookup = |name: &str| outer.get(name).or_else(|| Some(&found.get(name)?.0)).cloned();
                    let value = Substitution { lookup: &lookup, notes, report }.text(&template, span)?;
                    Some(notes.define(name, value))
                }
            };
            found.extend(value.map(|value| (name.to_owned(), (value, span))));
            rest = rest.trim_start();
        }
        Ok(())
    }
}

/// Returns the value that a text begins with, before its variables are replaced, and the rest of the text.
fn value(text: &str) -> Option<(String, &str)> {
    let text = text.trim_start_matches([' ', '\t']);
    let mut characters = text.chars();
    let Some(quote) = characters.next().filter(|first| "'\"".contains(*first)) else {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        return Some((line.split(" #").next().unwrap_or(line).trim_end().to_owned(), rest));
    };
    let mut value = String::new();
    loop {
        match characters.next()? {
            end if end == quote => break,
            '\\' => match (quote, characters.next()?) {
                (_, same) if same == quote => value.push(quote),
                ('"', '$') => value.push_str("$$"),
                ('"', other) if let Some(meant) = escape(other) => value.push(meant),
                (_, other) => value.extend(['\\', other]),
            },
            other => value.push(other),
        }
    }
    Some((if quote == '"' { value } else { value.replace('$', "$$") }, characters.as_str()))
}

fn escape(character: char) -> Option<char> {
    "abfnrtv\\"
        .chars()
        .zip("\x07\x08\x0c\n\r\t\x0b\\".chars())
        .find(|(written, _)| *written == character)
        .map(|(_, meant)| meant)
}
