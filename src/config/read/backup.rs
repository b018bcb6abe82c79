//! Reads the `backup` of a volume.

use mill_model::limits::BACKUPS_KEPT_MAX;
use mill_model::names::VolumeName;
use mill_model::retention::Tiers;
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
    let keep = inner.one("keep").and_then(|field| read_keep(field, owner, out));
    let (keep, tiers) = keep.unwrap_or((defaults::BACKUPS_KEPT, Tiers::default()));
    let before = inner.one("before").and_then(|field| text(field, out).ok());
    let pause = inner.one("pause").and_then(|field| flag(field, out).ok());
    let all_volumes = inner.one("all-volumes").and_then(|field| flag(field, out).ok());
    let policy = BackupPolicy {
        volume: volume.clone(),
        schedule: times?.value,
        time_zone: zone.map(|zone| zone.value),
        keep,
        tiers,
        before: before.map(|command| command.value),
        pause: pause.is_none_or(|pause| pause.value),
        all_volumes: all_volumes.is_none_or(|all| all.value),
    };
    Ok(Spanned::new(policy, field.span))
}

/// Reads a number of backups, tiers, or both. With only tiers, the latest backup is kept beside them.
fn read_keep(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Option<(u32, Tiers)> {
    let mut tiers = Tiers::default();
    if let Some(node) = field.node {
        let inner = Fields::of(node, field.known, owner, out);
        let mut count = |name| {
            let count = inner.one(name).and_then(|it| values::count(it, 1..=BACKUPS_KEPT_MAX, out).ok());
            count.map_or(0, |count| count.value)
        };
        tiers = Tiers {
            hourly: count("hourly"),
            daily: count("daily"),
            weekly: count("weekly"),
            monthly: count("monthly"),
        };
    }
    if field.values.is_empty() && !tiers.is_empty() {
        return Some((1, tiers));
    }
    let last = values::count(&field.without_fields(), 1..=BACKUPS_KEPT_MAX, out).ok()?;
    Some((last.value, tiers))
}
