//! Reads and prints `tmpfs`.

use super::Item;
use crate::code::Code;
use crate::print::text as quoted;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, listed, quote};
use crate::read::{Field, Fields, values};
use crate::reference::{self, TEXT, field};
use crate::value::path;

/// The flags of mount(8) that a container may choose.
const FLAGS: [&str; 12] = [
    "rw",
    "ro",
    "exec",
    "noexec",
    "suid",
    "nosuid",
    "dev",
    "nodev",
    "noatime",
    "relatime",
    "strictatime",
    "defaults",
];

/// The options of tmpfs(5) that it may set.
const SETTINGS: [&str; 5] = ["size", "mode", "uid", "gid", "nr_inodes"];

pub(super) const FIELDS: &[reference::Field] = &[field(
    "options",
    TEXT,
    "Mount options, as for `docker run --tmpfs`: `size`, `mode`, `uid`, `gid`, `nr_inodes`, and flags such as `exec`.",
    "options=\"size=64m,exec\"",
)
.default("`noexec,nosuid,nodev`, and half of the node's memory")];

/// Returns the path with its options.
pub(super) fn read(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<(String, String)> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let target = path::read_mount(values::text(&field.without_fields(), out)?, out)?;
    let Some(options) = inner.one("options").map(|field| values::text(field, out)).transpose()? else {
        return Ok((target.clone(), (target.value, String::new())));
    };
    if let Some(wrong) = options.value.split(',').find(|option| !is_known(option)) {
        let finding = RawDiagnostic::new(
            Code::BadChoice,
            options.span,
            format!("{} isn't an option of a tmpfs", quote(wrong)),
        );
        return Err(out.error(
            finding.hint(format!("write {} with a number, or a flag such as `exec`", listed(&SETTINGS))),
        ));
    }
    Ok((target.clone(), (target.value, options.value)))
}

fn is_known(option: &str) -> bool {
    let Some((name, value)) = option.split_once('=') else { return FLAGS.contains(&option) };
    let digits = value.strip_suffix(['k', 'K', 'm', 'M', 'g', 'G', '%']).unwrap_or(value);
    SETTINGS.contains(&name) && !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

pub(super) fn print((path, options): (&String, &String)) -> String {
    match options.as_str() {
        "" => quoted(path),
        options => format!("{} options={}", quoted(path), quoted(options)),
    }
}
