//! Replaces `$NAME` and `${NAME…}` by the values of variables.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote};
use mill_model::limits::COMPOSE_DEPTH_MAX;

use crate::passwords::{VariableNotes, is_sensitive};
use crate::report::{FatalError, Report};
use crate::tree::{Node, Scalar, Value};

/// The modifiers with which the files refer to a variable.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct VariableUse {
    /// The value for an unset variable, from `${NAME:-default}`.
    pub default: String,
    /// The value for a set variable, from `${NAME:+alternative}`.
    pub alternative: String,
    /// True if an unset variable is an error, as with `${NAME:?}`.
    pub is_required: bool,
}

pub(crate) struct Substitution<'a> {
    pub(crate) lookup: &'a dyn Fn(&str) -> Option<String>,
    pub(crate) notes: &'a mut VariableNotes,
    pub(crate) report: &'a mut Report,
}

impl Substitution<'_> {
    /// Replaces the variables in all values below a node. Keys stay as they are.
    pub(crate) fn tree(&mut self, node: &mut Node) -> Result<(), FatalError> {
        if node.text().contains('$') {
            node.value = Value::Scalar(self.text(node.text(), node.span)?);
        }
        node.children_mut().into_iter().try_for_each(|child| self.tree(child))
    }

    pub(crate) fn text(&mut self, text: &str, span: Span) -> Result<Scalar, FatalError> {
        let mut result = Scalar::default();
        self.append(text, (span, 0), &mut result)?;
        Ok(result)
    }

    fn append(&mut self, mut rest: &str, at: (Span, usize), result: &mut Scalar) -> Result<(), FatalError> {
        while let Some((before, behind)) = rest.split_once('$') {
            result.push(before, None);
            let (name, tail) = split_name(behind);
            rest = if let Some(inner) = behind.strip_prefix('{') {
                let Some((inner, tail)) = split_at_closing_brace(inner) else {
                    self.refuse("`${` without `}`", at.0);
                    return Ok(());
                };
                self.expression(inner, at, result)?;
                tail
            } else if name.is_empty() {
                result.push("$", None);
                behind.strip_prefix('$').unwrap_or(behind)
            } else {
                self.expression(name, at, result)?;
                tail
            };
        }
        result.push(rest, None);
        Ok(())
    }

    /// Evaluates the text between `${` and `}`.
    fn expression(
        &mut self,
        inner: &str,
        (span, depth): (Span, usize),
        result: &mut Scalar,
    ) -> Result<(), FatalError> {
        let (name, rule) = split_name(inner);
        let value = (self.lookup)(name).or_else(|| self.notes.fallback(name).map(str::to_owned));
        self.report.spend(value.as_ref().map_or(0, String::len), span)?;
        // With a colon, an empty value counts as none.
        let value = value.filter(|value| !rule.starts_with(':') || !value.is_empty());
        let mut signs = rule.strip_prefix(':').unwrap_or(rule).chars();
        let (sign, argument, below) = (signs.next(), signs.as_str(), (span, depth + 1));
        let noted = self.notes.uses.entry(name.to_owned()).or_default();
        match sign {
            Some('-') => argument.clone_into(&mut noted.default),
            Some('+') => argument.clone_into(&mut noted.alternative),
            _ => noted.is_required |= sign == Some('?'),
        }

        match (sign, value) {
            _ if name.is_empty() || rule == ":" || depth >= COMPOSE_DEPTH_MAX => {
                self.refuse("`${…}` has no valid variable name", span);
            }
            (None | Some('-' | '?'), Some(value)) => result.push(&value, Some(name)),
            (Some('-'), None) | (Some('+'), Some(_)) => self.append(argument, below, result)?,
            (Some('+'), None) => {}
            (None, None) => {
                self.notes.unset.entry(name.to_owned()).or_insert(span);
                result.lacks_password |= is_sensitive(name);
            }
            (Some('?'), None) => {
                let problem = RawDiagnostic::new(
                    Code::UnsetVariable,
                    span,
                    format!("the variable {} has no value", quote(name)),
                );
                let problem =
                    if argument.is_empty() { problem } else { problem.because(argument.to_owned()) };
                self.report
                    .error(problem.hint(format!("write `{name}=…` into `.env`, or set it in the shell")));
                // In its place the name causes no further complaints.
                result.push(name, None);
            }
            _ => self.refuse("`${…}` uses unsupported syntax", span),
        }
        Ok(())
    }

    fn refuse(&mut self, message: &str, span: Span) {
        let problem = RawDiagnostic::new(Code::BadSubstitution, span, message);
        self.report.error(problem.hint("write `$$` for a literal dollar sign"));
    }
}

/// Splits a text behind the name of a variable that it begins with.
fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    text.split_at(if text.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { end })
}

/// Splits a text at the `}` that closes a `{` before it.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1_usize;
    let end = text.find(|c| {
        depth = depth + usize::from(c == '{') - usize::from(c == '}');
        depth == 0
    })?;
    text.get(..end).zip(text.get(end + 1..))
}
