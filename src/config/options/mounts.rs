//! Reads and prints `mount`.

use mill_model::spec::NodeMount;

use super::Item;
use crate::print::text as quoted;
use crate::raw_diagnostic::DiagnosticSink;
use crate::read::{Field, Fields, values};
use crate::reference::{self, FLAG, field};
use crate::value::path;

pub(super) const FIELDS: &[reference::Field] = &[
    field("path", "a path", "Mount point in the container.", "path=\"/data\"")
        .default("the same as on the node"),
    field("read-only", FLAG, "Mount the path read-only.", "read-only=#true").default("`#false`"),
];

pub(super) fn read(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<NodeMount> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let read_only =
        inner.one("read-only").is_some_and(|field| values::flag(field, out).is_ok_and(|flag| flag.value));
    let source = path::read(values::text(&field.without_fields(), out)?, out)?;
    let target = inner.one("path").map_or(Ok(source.clone()), |field| values::text(field, out))?;
    let target = path::read_mount(target, out)?;
    let mount = NodeMount::new(source.value, &target.value, read_only);
    Ok((target, mount))
}

pub(super) fn print(mount: &NodeMount) -> String {
    let read_only = if mount.read_only { " read-only=#true" } else { "" };
    format!("{} path={}{read_only}", quoted(&mount.source), quoted(&mount.path))
}
