//! Reads and prints `mount`.

use mill_model::spec::{NodeMount, Propagation};

use super::Item;
use crate::code::Code;
use crate::draft::Directory;
use crate::print::text as quoted;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic};
use crate::read::{Field, Fields, backup, choice, values};
use crate::reference::{self, FLAG, field};
use crate::value::{name, path};

pub(super) const FIELDS: &[reference::Field] = &[
    field("path", "a path", "Mount point in the container.", "path=\"/data\"")
        .default("the same as on the node"),
    field("read-only", FLAG, "Mount the path read-only.", "read-only=#true").default("`#false`"),
    field("volume", "a name", "Back up and restore this writable directory as a volume with this name. Mill never moves or deletes its files. Changing the name restarts nothing.", "volume=\"uploads\"")
        .default("none: the directory isn't backed up"),
    field("propagation", "`rprivate`, `rslave` or `rshared`", "With `rslave`, the container sees file systems that the node mounts below the path later. With `rshared`, the node also sees those of a container with SYS_ADMIN.", "propagation=\"rslave\"").default("`rprivate`"),
    reference::VOLUME_BACKUP,
];

/// Returns the mount, and its facts as a volume if it is one.
pub(super) fn read(
    field: &Field<'_>,
    owner: &str,
    out: &mut DiagnosticSink,
) -> Item<(NodeMount, Option<Directory>)> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let read_only =
        inner.one("read-only").is_some_and(|field| values::flag(field, out).is_ok_and(|flag| flag.value));
    let source = path::read(values::text(&field.without_fields(), out)?, out)?;
    let target = inner.one("path").map_or(Ok(source.clone()), |field| values::text(field, out))?;
    let target = path::read_mount(target, out)?;
    let mount = NodeMount::new(source.value, &target.value, read_only);
    let directory = read_directory(&inner, &mount, out)?;
    let volume = directory.as_ref().map(|directory| directory.name.value.clone());
    let propagation =
        inner.one("propagation").map(|field| choice(field, &Propagation::WORDS, out)).transpose()?;
    let propagation = propagation.map(|choice| choice.value).unwrap_or_default();
    Ok((target, (NodeMount { volume, propagation, ..mount }, directory)))
}

fn read_directory(
    fields: &Fields<'_>,
    mount: &NodeMount,
    out: &mut DiagnosticSink,
) -> Result<Option<Directory>, ErrorGuaranteed> {
    let Some(field) = fields.one("volume") else {
        let Some(backup) = fields.one("backup") else { return Ok(None) };
        let finding =
            RawDiagnostic::new(Code::VolumeKind, backup.span, "a mount needs a volume name to be backed up");
        return Err(out.error(finding.hint("name it: `volume=\"uploads\"`")));
    };
    let text = values::text(field, out)?;
    let name = name::read("volume", &text.value, text.span, out)?;
    if mount.read_only {
        let finding = RawDiagnostic::new(Code::VolumeKind, text.span, "a read-only mount can't be a volume")
            .because("a restore would write to its directory");
        return Err(out.error(finding.hint("set `volume` on the mount that writes to the directory")));
    }
    let backup =
        fields.one("backup").and_then(|field| backup::read(field, &name.value, &fields.owner, out).ok());
    Ok(Some(Directory { name, source: mount.source.clone(), backup }))
}

pub(super) fn print(mount: &NodeMount) -> String {
    let read_only = if mount.read_only { " read-only=#true" } else { "" };
    let volume =
        mount.volume.as_ref().map(|name| format!(" volume={}", quoted(name.as_str()))).unwrap_or_default();
    let propagation = match mount.propagation {
        Propagation::Private => String::new(),
        other => format!(" propagation={}", quoted(other.word())),
    };
    format!("{} path={}{read_only}{propagation}{volume}", quoted(&mount.source), quoted(&mount.path))
}
