//! Reads the `standby` of a volume.

use std::time::Duration;

use mill_model::limits::STANDBY_EVERY_SECONDS_MIN;
use mill_model::names::VolumeName;
use mill_model::spec::StandbyPolicy;

use super::fields::{Field, Fields};
use super::values::{Read, duration, missing, text};
use crate::raw_diagnostic::DiagnosticSink;
use crate::span::Spanned;
use crate::value::name;

pub(super) fn read(
    field: &Field<'_>,
    volume: &VolumeName,
    owner: &str,
    out: &mut DiagnosticSink,
) -> Read<StandbyPolicy> {
    let node = field.node.ok_or_else(|| missing(field, out))?;
    field.refuse_values(out);
    let inner = Fields::of(node, field.known, owner, out);
    let shortest = Duration::from_secs(STANDBY_EVERY_SECONDS_MIN);
    let every = inner.required("every", out).and_then(|field| duration(field, shortest, out));
    let named = inner
        .one("node")
        .map(|field| text(field, out).and_then(|text| name::read("node", &text.value, text.span, out)));
    let policy = StandbyPolicy {
        volume: volume.clone(),
        every: every?.value,
        node: named.transpose()?.map(|name| name.value),
    };
    Ok(Spanned::new(policy, field.span))
}
