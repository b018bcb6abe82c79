//! Reads files of variables: `.env` and those of `env_file`.
//!
//! No complaint quotes a line: it may hold a password.

use std::collections::BTreeMap;
use std::path::Path;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span};

use crate::passwords::VariableNotes;
use crate::report::{FatalError, FileKind, Report};
use crate::substitute::Substitution;
use crate::{Files, Variables};

/// Values by name, each with the place of its name.
pub(crate) type Assignments = BTreeMap<String, (String, Span)>;

pub(crate) struct EnvFile<'a> {
    pub(crate) text: &'a str,
    /// Offset of its first byte.
    pub(crate) start: usize,
    pub(crate) syntax: Syntax,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    Compose,
    /// Quotes, `#` and `$` have no meaning in values.
    Raw,
    /// As Compose, but a value that loses text is an error, and any other change is a warning. `\u{1b}` is an escape.
    Import,
}

/// A value before its variables are replaced.
struct Template<'a> {
    text: String,
    /// True if it is in single quotes, or has no unescaped `$`.
    is_literal: bool,
    /// True if it has no quotes, and was cut at ` #`.
    is_cut: bool,
    /// The rest of the file.
    rest: &'a str,
}

/// Reads a file whose variables are to be stored.
pub(crate) fn import(
    files: &dyn Files,
    path: &Path,
    shell: &Variables,
    report: &mut Report,
) -> Result<Variables, FatalError> {
    let (text, start) = report.open(files, (path, FileKind::Variables), None)?;
    if let Some(at) = text.find('\r') {
        let span = Span::new(start + at, start + at);
        let problem = RawDiagnostic::new(Code::BadEnvFile, span, "this line has a carriage return")
            .because("the file's other lines end with a line feed");
        return Err(report
            .abort(problem.hint("save it with one kind of line ending, or write `\\r` in double quotes")));
    }
    let mut found = Assignments::new();
    let file = EnvFile { text: &text, start, syntax: Syntax::Import };
    file.read(shell, &mut found, &mut VariableNotes::default(), report)?;
    Ok(found.into_iter().map(|(name, (value, _))| (name, value)).collect())
}

/// Writes a value so that an import reads it back, on one line and without control characters.
pub fn quote_value(value: &str) -> String {
    // Unicode's line separators, and its controls for the direction of text, count too.
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_plain = value.trim() == value
        && !value.starts_with(['\'', '"'])
        && !value.contains(" #")
        && !value.contains(|c| c == '$' || is_control(c));
    if is_plain {
        return value.to_owned();
    }

    let mut quoted = String::from('"');
    for character in value.chars() {
        match character {
            '"' | '\\' | '$' => quoted.extend(['\\', character]),
            _ if is_control(character) => quoted.extend(character.escape_default()),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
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
                None if self.syntax == Syntax::Import && !outer.contains_key(name) => {
                    let problem = RawDiagnostic::new(Code::BadEnvFile, span, "this text has no value");
                    report.error(problem.hint("write `NAME=VALUE`, with quotes around the whole value"));
                    None
                }
                None => outer.get(name).cloned().or_else(|| notes.fallback(name).map(str::to_owned)),
                Some(_) if self.syntax == Syntax::Raw => line.get(head.len() + 1..).map(str::to_owned),
                Some(behind) => {
                    let Some(template) = value(behind, self.syntax) else {
                        let problem =
                            RawDiagnostic::new(Code::BadEnvFile, span, "this value's quote isn't closed");
                        return Err(report
                            .abort(problem.hint("close it, or write `\\\"` for a quote within the value")));
                    };
                    rest = template.rest;
                    let lookup = |name: &str| outer.get(name).or_else(|| Some(&found.get(name)?.0)).cloned();
                    let value = Substitution { lookup: &lookup, notes, report }.text(&template.text, span)?;
                    if self.syntax == Syntax::Import {
                        let has_unset = !std::mem::take(&mut notes.unset).is_empty();
                        report_changes((name, span), &template, &value.text, has_unset, report);
                    }
                    Some(notes.define(name, value))
                }
            };
            let is_changed = value.as_ref().zip(found.get(name)).is_some_and(|(new, (old, _))| new != old);
            if self.syntax == Syntax::Import && is_changed {
                let problem = RawDiagnostic::new(Code::BadEnvFile, span, format!("`{name}` is set again"));
                report.warning(
                    problem.because("only its last value is stored").hint("remove one of the lines"),
                );
            }
            found.extend(value.map(|value| (name.to_owned(), (value, span))));
            rest = rest.trim_start();
        }
        Ok(())
    }
}

/// The name of an unset variable isn't shown, because it may be the end of a password.
fn report_changes(
    (name, span): (&str, Span),
    template: &Template<'_>,
    value: &str,
    has_unset: bool,
    report: &mut Report,
) {
    let problem = |change: &str, reason: &'static str| {
        RawDiagnostic::new(Code::BadEnvFile, span, format!("the value of `{name}` {change}"))
            .because(reason)
            .hint(format!("to store it as it is written, put it in single quotes: `{name}='…'`"))
    };
    if has_unset {
        report.error(problem(
            "would be partly lost",
            "a `$` in it begins the name of a variable that isn't set",
        ));
    } else if !template.is_literal && template.text != value {
        report.warning(problem("is expanded", "`$NAME` stands for a variable, and `$$` for `$`"));
    }
    if template.is_cut {
        report.warning(problem("ends before ` #`", "the rest of the line is a comment"));
    }
}

/// Returns the value that a text begins with. `None` if its quote isn't closed.
fn value(text: &str, syntax: Syntax) -> Option<Template<'_>> {
    let text = text.trim_start_matches([' ', '\t']);
    let mut characters = text.chars();
    let Some(quote) = characters.next().filter(|first| "'\"".contains(*first)) else {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        let text = line.split(" #").next().unwrap_or(line).trim_end().to_owned();
        return Some(Template { is_literal: !text.contains('$'), text, is_cut: line.contains(" #"), rest });
    };
    let mut value = String::new();
    let mut is_literal = true;
    loop {
        match characters.next()? {
            end if end == quote => break,
            '\\' => match (quote, characters.next()?) {
                (_, same) if same == quote => value.push(quote),
                ('"', '$') => value.push_str("$$"),
                ('"', 'u')
                    if syntax == Syntax::Import
                        && let Some((meant, rest)) = code_point(characters.as_str()) =>
                {
                    value.push(meant);
                    characters = rest.chars();
                }
                ('"', other) if let Some(meant) = escape(other) => value.push(meant),
                (_, other) => value.extend(['\\', other]),
            },
            other => {
                is_literal &= other != '$' || quote == '\'';
                value.push(other);
            }
        }
    }
    let text = if quote == '"' { value } else { value.replace('$', "$$") };
    Some(Template { text, is_literal, is_cut: false, rest: characters.as_str() })
}

/// Reads `{1b}`. Returns that character, and the rest of the text.
fn code_point(text: &str) -> Option<(char, &str)> {
    let text = text.strip_prefix('{')?;
    let (digits, rest) = text.split_at(text.find(|c: char| !c.is_ascii_hexdigit())?);
    let character = char::from_u32(u32::from_str_radix(digits, 16).ok()?).filter(|it| *it != '$')?;
    Some((character, rest.strip_prefix('}')?))
}

fn escape(character: char) -> Option<char> {
    "abfnrtv\\"
        .chars()
        .zip("\x07\x08\x0c\n\r\t\x0b\\".chars())
        .find(|(written, _)| *written == character)
        .map(|(_, meant)| meant)
}
