//! Reads tasks from a config file.

use std::time::Duration;

use mill_model::spec::{Overlap, defaults};

use super::fields::{Field, Fields};
use super::{container, head, service, text, values};
use crate::draft::{Kind, Task, Workload};
use crate::raw_diagnostic::DiagnosticSink;
use crate::reference::TASK;
use crate::value::schedule;

/// Shortest time that a task is given: starting a container takes a tenth of it.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

pub(super) fn read(field: &Field<'_>, out: &mut DiagnosticSink) -> Workload {
    let head = head(field, out);
    let fields = Fields::new(TASK, head.owner, head.span).children(head.nodes, out);
    let timeout = fields.one("timeout").and_then(|field| values::duration(field, TIMEOUT_MIN, out).ok());
    let (schedule, time_zone, overlap) =
        fields.one("schedule").map(|field| schedule(field, &fields.owner, out)).unwrap_or_default();
    let on_deploy = fields.one("on-deploy").and_then(|field| values::flag(field, out).ok());
    let on_deploy = on_deploy.map_or(schedule.is_none(), |flag| flag.value);
    let timeout = timeout.map_or(defaults::TASK_TIMEOUT, |timeout| timeout.value);
    let (depends_on, conditions) = service::dependencies(&fields, out);
    Workload {
        name: head.name,
        span: head.span,
        container: container::read(&fields, out),
        kind: Kind::Task(Task { timeout, schedule, time_zone, overlap, on_deploy }),
        place: super::place::read(&fields, out),
        depends_on,
        conditions,
    }
}

/// The expression, its time zone and its rule for overlaps.
fn schedule(
    field: &Field<'_>,
    owner: &str,
    out: &mut DiagnosticSink,
) -> (Option<String>, Option<String>, Overlap) {
    let Some(node) = field.node else { return Default::default() };
    let inner = Fields::of(node, field.known, owner, out);
    let times = text(&field.without_fields(), out).and_then(|text| schedule::read(text, out));
    let zone = inner
        .one("time-zone")
        .and_then(|field| text(field, out).and_then(|text| schedule::read_zone(text, out)).ok());
    let overlap = inner.one("overlap").and_then(|field| container::choice(field, &Overlap::WORDS, out).ok());
    (
        times.ok().map(|times| times.value),
        zone.map(|zone| zone.value),
        overlap.map(|overlap| overlap.value).unwrap_or_default(),
    )
}
