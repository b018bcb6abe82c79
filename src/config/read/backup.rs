//! Reads the `backup` of a volume.

use mill_model::limits::BACKUPS_KEPT_MAX;
use mill_model::names::VolumeName;
use mill_model::schedule::NEVER;
use mill_model::spec::{BackupPolicy, defaults};

use super::fields::{Field, Fields};
use super::values::{self, Read, flag, missing, text};
use crate::raw_diagnostic::DiagnosticSink;
use crate::span::Spanned;
use crate::value::schedule;

pub(crate) fn read(
    field: &Field<'_>,
    volume: &VolumeName,
    owner: &str,
    out: &mut DiagnosticSink,
) -> Read<BackupPolicy> {
    let node = field.node.ok_or_else(|| missing(field, out))?;
    field.refuse_values(out);
    let inner = Fields::of(node, field.known, owner, out);
    let times = inner
        .required("schedule", out)
        .and_then(|field| text(field, out))
        .and_then(|text| if text.value == NEVER { Ok(text) } else { schedule::read(text, out) });
    let zone = inner
        .one("time-zone")
        .and_then(|field| text(field, out).and_then(|text| schedule::read_zone(text, out)).ok());
    let keep = inner.one("keep").and_then(|field| values::count(field, 1..=BACKUPS_KEPT_MAX, out).ok());
    let before = inner.one("before").and_then(|field| text(field, out).ok());
    let pause = inner.one("pause").and_then(|field| flag(field, out).ok());
    let all_volumes = inner.one("all-volumes").and_then(|field| flag(field, out).ok());
    let policy = BackupPolicy {
        volume: volume.clone(),
        schedule: times?.value,
        time_zone: zone.map(|zone| zone.value),
        keep: keep.map_or(defaults::BACKUPS_KEPT, |keep| keep.value),
        before: before.map(|command| command.value),
        pause: pause.is_none_or(|pause| pause.value),
        all_volumes: all_volumes.is_none_or(|all| all.value),
    };
    Ok(Spanned::new(policy, field.span))
}
