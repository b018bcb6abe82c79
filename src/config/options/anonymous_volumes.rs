//! Reads and prints `anonymous-volume`.

use mill_model::spec::AnonymousVolume;

use super::Item;
use crate::print::text as quoted;
use crate::raw_diagnostic::DiagnosticSink;
use crate::read::{Field, Fields, values};
use crate::reference::{self, FLAG, field};
use crate::value::path;

pub(super) const FIELDS: &[reference::Field] =
    &[field("copy", FLAG, "Copy the image's files into the volume while it is empty.", "copy=#false")
        .default("`#true`")];

pub(super) fn read(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<AnonymousVolume> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let copy = inner.one("copy").is_none_or(|field| values::flag(field, out).is_ok_and(|flag| flag.value));
    let target = path::read_mount(values::text(&field.without_fields(), out)?, out)?;
    // The path identifies the volume, so `/data/` and `/data` must be equal.
    let volume = AnonymousVolume { path: path::tidy(&target.value), copy, size: None };
    Ok((target, volume))
}

pub(super) fn print(volume: &AnonymousVolume) -> String {
    format!("{}{}", quoted(&volume.path), if volume.copy { "" } else { " copy=#false" })
}
