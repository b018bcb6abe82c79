//! Reads and prints `file`, and checks the contents that come with a deploy.

use std::collections::BTreeSet;

use mill_model::limits::PATH_BYTES_MAX;
use mill_model::spec::{ConfigFile, FileContent, FileEntry};
use sha2::{Digest as _, Sha256};

use super::Item;
use crate::code::Code;
use crate::print::text as quoted;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::read::{Field, Fields, values};
use crate::reference::{self, FLAG, field};
use crate::value::path;

/// Bytes of one name in a path (`NAME_MAX` in linux/limits.h).
const NAME_BYTES_MAX: usize = 255;

pub(super) const FIELDS: &[reference::Field] = &[
    field(
        "from",
        "a path",
        "Local file or directory to upload, relative to the config file. The executable bit is preserved.",
        "from=\"conf.d\"",
    ),
    field(
        "executable",
        FLAG,
        "Make a file with inline content executable. References in inline content aren't expanded.",
        "executable=#true",
    )
    .default("`#false`"),
];

/// `file "/etc/app.conf" "text"`, `file "/etc/app" from="conf"`. The entries of the latter come with the deploy.
pub(super) fn read(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<ConfigFile> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let (target, text) = field.split_first();
    let target = path::read_mount(values::text(&target, out)?, out)?;
    let executable = inner.one("executable").map(|field| values::flag(field, out)).transpose()?;
    let (from, entries) = match (inner.one("from"), text, executable) {
        (Some(from), None, None) => (Some(values::text(from, out)?.value), vec![]),
        (None, Some(text), executable) => {
            let text = values::single(&text, out).and_then(|entry| values::entry_text(field, entry, out))?;
            let (content, executable) =
                (FileContent(text.value.as_bytes().into()), executable.is_some_and(|flag| flag.value));
            (None, vec![FileEntry { name: String::new(), content, executable, summary: None }])
        }
        _ => {
            let finding = RawDiagnostic::new(
                Code::BadFile,
                field.whole,
                "this file needs exactly one source of content",
            );
            let hint = "write the content after the path, optionally with `executable`; or write only `from=\"FILE\"`";
            return Err(out.error(finding.because("a file has either inline content or `from`").hint(hint)));
        }
    };
    let file = ConfigFile { path: target.value.clone(), from, entries, image: None };
    Ok((target, file))
}

pub(super) fn print(file: &ConfigFile) -> String {
    let content = match (&file.from, file.single()) {
        (None, Some(entry)) => {
            let executable = if entry.executable { " executable=#true" } else { "" };
            format!("{}{executable}", quoted(&String::from_utf8_lossy(&entry.content.0)))
        }
        (from, _) => format!("from={}", quoted(from.as_deref().unwrap_or_default())),
    };
    format!("{} {content}", quoted(&file.path))
}

/// The lines of a plan: one for each file, which changes with its content.
pub(super) fn describe(file: &ConfigFile) -> Vec<(String, String)> {
    let entry = |entry: &FileEntry| {
        let digest: String =
            Sha256::digest(&entry.content.0).iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        let executable = if entry.executable { ", executable" } else { "" };
        let name = format!("file {}/{}", path::tidy(&file.path), entry.name);
        (
            name.trim_end_matches('/').to_owned(),
            format!("{} bytes{executable} ({digest})", entry.content.0.len()),
        )
    };
    let from = file.from.iter().map(|from| (format!("file {} from", file.path), from.clone()));
    let digest = file.image.as_ref().and_then(|image| image.digest.as_ref());
    let large = digest.map(|digest| {
        (format!("file {}", path::tidy(&file.path)), format!("in an image ({:.12})", digest.hex()))
    });
    from.chain(large).chain(file.entries.iter().map(entry)).collect()
}

/// Returns true if the entries are one file, or files that can all be written below one directory.
pub(crate) fn are_tree(entries: &[FileEntry]) -> bool {
    let names: BTreeSet<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
    let is_part =
        |part: &str| !matches!(part, "" | "." | "..") && part.len() <= NAME_BYTES_MAX && !part.contains('\0');
    let is_free = |name: &str| {
        name.match_indices('/').all(|(at, _)| !names.contains(name.get(..at).unwrap_or_default()))
    };
    let is_path =
        |name: &&str| name.len() <= PATH_BYTES_MAX / 2 && name.split('/').all(is_part) && is_free(name);
    matches!(entries, [only] if only.name.is_empty())
        || names.len() == entries.len() && names.iter().all(is_path)
}
