//! Reads and prints `post-start` and `pre-stop`.

use mill_model::spec::Hook;

use super::{Item, settings};
use crate::print::{text as quoted, word};
use crate::raw_diagnostic::DiagnosticSink;
use crate::read::{Field, Fields, values};
use crate::reference::{self, TEXT, field};
use crate::span::Spanned;
use crate::value::{path, user};

pub(super) const FIELDS: &[reference::Field] = &[
    field("user", TEXT, "User that the command runs as.", "user=\"root\"").default("the container's"),
    field("workdir", "a path", "Working directory of the command.", "workdir=\"/srv\"")
        .default("the container's"),
    field("env", "a map of names to values", "Additional environment variables.", "env MODE=\"fast\""),
];

/// The words are read as they are, because `${NAME}` in them is usually meant for a shell.
pub(super) fn read(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<Hook> {
    let node = field.node.filter(|_| !field.values.is_empty()).ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let words = field.values.iter().map(|entry| Ok(values::entry_text(field, entry, out)?.value.clone()));
    let command: Vec<String> = words.collect::<Result<_, _>>()?;
    let user = inner.one("user").map(|field| user::read(field, out)).transpose()?;
    let workdir = inner.one("workdir").map(|field| path::read(values::text(field, out)?, out)).transpose()?;
    let env = inner.one("env").map(|field| settings::variables(field, out));
    let name = Spanned::new(command.join(" "), field.whole);
    Ok((name, Hook { command, user, workdir: workdir.map(|path| path.value), env: env.unwrap_or_default() }))
}

pub(super) fn print(hook: &Hook) -> String {
    let mut parts: Vec<String> = hook.command.iter().map(|word| quoted(word)).collect();
    parts.extend(hook.user.iter().map(|user| format!("user={}", quoted(user))));
    parts.extend(hook.workdir.iter().map(|path| format!("workdir={}", quoted(path))));
    if !hook.env.is_empty() {
        let pairs: Vec<String> =
            hook.env.iter().map(|(name, value)| format!("{}={}", word(name), quoted(value))).collect();
        parts.push(format!("{{ env {}; }}", pairs.join(" ")));
    }
    parts.join(" ")
}
