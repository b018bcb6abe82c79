//! Services: what they have beyond a container.

use std::time::Duration;

use mill_model::availability::Availability;
use mill_model::limits;
use mill_model::names::{ProjectName, WorkloadName};
use mill_model::spec::{AutoUpdate, UpdateAction, UpdateOrder, defaults};

use super::container::{self, choice};
use super::fields::{Field, Fields};
use super::values::{self, Read, missing, text, texts};
use super::{head, health, implied_ports, reach, route};
use crate::code::Code;
use crate::draft::{DependencyConditions, Kind, Service, Update, Workload};
use crate::kdl::{Entry, Value};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::reference::SERVICE;
use crate::span::Spanned;
use crate::value::{host, name, schedule};
use crate::{ImagePorts, check};

/// Shortest deadline of an update: starting a container takes a tenth of it.
const DEADLINE_MIN: Duration = Duration::from_secs(1);

pub(super) fn read(
    field: &Field<'_>,
    project: Option<&ProjectName>,
    image_ports: &ImagePorts,
    out: &mut DiagnosticSink,
) -> Workload {
    let head = head(field, out);
    let fields = Fields::new(SERVICE, head.owner, head.span).children(head.nodes, out);
    let mut container = container::read(&fields, out);
    let of_image = head.name.as_ref().ok().and_then(|name| image_ports.get(&name.value));
    implied_ports::add(&fields, of_image.copied(), &mut container);
    let (replicas, per_node) = replicas(&fields, out);
    let restart = fields
        .one("restart")
        .and_then(|field| choice(field, &[("always", false), ("on-failure", true)], out).ok());
    let service = Service {
        replicas,
        per_node,
        keeps_image_volumes: fields
            .one("keep-image-volumes")
            .is_some_and(|field| values::flag(field, out).is_ok_and(|flag| flag.value)),
        may_end: restart.is_some_and(|restart| restart.value),
        health: fields
            .one("health")
            .and_then(|field| health::read(field, &fields.owner, &container, out).ok()),
        routes: fields
            .all("route")
            .filter_map(|field| route::read(field, &fields.owner, &container, out).ok())
            .collect(),
        listen: fields
            .all("listen")
            .filter_map(|field| reach::listen(field, &fields.owner, &container, out).ok())
            .collect(),
        allow: reach::allow(&fields, project, out),
        aliases: aliases(&fields, out),
        availability: fields.one("availability").and_then(|field| {
            let words =
                [Availability::Normal, Availability::High, Availability::MultiZone].map(|it| (it.word(), it));
            Some(choice(field, &words, out).ok()?.value)
        }),
        disposable: disposable(&fields, out),
        auto_update: fields.one("auto-update").and_then(|field| auto_update(field, &fields.owner, out).ok()),
        update: fields
            .one("update")
            .map_or_else(|| default_update(&fields), |field| update(field, &fields, out)),
    };
    let (depends_on, conditions) = dependencies(&fields, out);
    Workload {
        name: head.name,
        span: head.span,
        container,
        kind: Kind::Service(Box::new(service)),
        place: super::place::read(&fields, out),
        depends_on,
        conditions,
    }
}

/// A number, and whether it holds for each node.
fn replicas(fields: &Fields<'_>, out: &mut DiagnosticSink) -> (Spanned<u32>, bool) {
    let Some(field) = fields.one("replicas") else { return (Spanned::new(1, fields.span), false) };
    if let [Entry { value: Value::Text(text), span, .. }] = field.values.as_slice()
        && text.value == "per-node"
    {
        field.refuse_fields(out);
        return (Spanned::new(1, *span), true);
    }
    (values::count(field, 0..=limits::REPLICAS_MAX, out).unwrap_or(Spanned::new(1, fields.span)), false)
}

fn default_update(fields: &Fields<'_>) -> Update {
    Update {
        parallel: Spanned::new(defaults::UPDATE_PARALLEL, fields.span),
        order: None,
        deadline: defaults::UPDATE_DEADLINE,
        canary: None,
        promote_after: None,
        monitor: None,
    }
}

fn update(field: &Field<'_>, fields: &Fields<'_>, out: &mut DiagnosticSink) -> Update {
    field.refuse_values(out);
    let mut update = default_update(fields);
    let Some(node) = field.node else { return update };
    let inner = Fields::of(node, field.known, &fields.owner, out);
    let words = [("start-first", UpdateOrder::StartFirst), ("stop-first", UpdateOrder::StopFirst)];
    if let Some(parallel) =
        inner.one("parallel").and_then(|f| values::count(f, 1..=limits::REPLICAS_MAX, out).ok())
    {
        update.parallel = parallel;
    }
    update.order = inner.one("order").and_then(|field| choice(field, &words, out).ok());
    if let Some(deadline) = inner.one("deadline").and_then(|f| values::duration(f, DEADLINE_MIN, out).ok()) {
        update.deadline = deadline.value;
    }
    update.monitor =
        inner.one("monitor").and_then(|f| Some(values::duration(f, Duration::ZERO, out).ok()?.value));
    update.canary = inner.one("canary").and_then(|f| values::count(f, 0..=limits::REPLICAS_MAX, out).ok());
    update.promote_after =
        inner.one("promote-after").and_then(|f| values::duration(f, DEADLINE_MIN, out).ok());
    update
}

fn auto_update(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Read<AutoUpdate> {
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let words = [UpdateAction::Notify, UpdateAction::Deploy].map(|action| (action.word(), action));
    let action = choice(&field.without_fields(), &words, out);
    let times = inner.one("schedule").and_then(|f| text(f, out).and_then(|it| schedule::read(it, out)).ok());
    let zone =
        inner.one("time-zone").and_then(|f| text(f, out).and_then(|it| schedule::read_zone(it, out)).ok());

    let policy = AutoUpdate {
        action: action?.value,
        schedule: times.map_or_else(|| defaults::AUTO_UPDATE_SCHEDULE.to_owned(), |times| times.value),
        time_zone: zone.map(|zone| zone.value),
        rehearse: inner.one("rehearse").and_then(|it| values::flag(it, out).ok()).is_some_and(|it| it.value),
        is_pinned: false,
        tasks: vec![],
    };
    Ok(Spanned::new(policy, field.span))
}

fn disposable(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Vec<Spanned<String>> {
    let paths: Vec<Spanned<String>> = fields.all("disposable").flat_map(|field| texts(field, out)).collect();
    for path in paths.iter().filter(|path| !path.value.starts_with('/')) {
        let problem =
            RawDiagnostic::new(Code::WrongType, path.span, "`disposable` takes paths in the container");
        out.error(problem.hint("write the path at which the volume is mounted, such as `/data`"));
    }
    paths
}

fn aliases(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Vec<Spanned<String>> {
    let written: Vec<Spanned<String>> = fields.all("alias").flat_map(|field| texts(field, out)).collect();
    written.into_iter().filter_map(|text| host::read_alias(&text, out).ok()).collect()
}

/// Returns all dependencies, and their conditions.
pub(super) fn dependencies(
    fields: &Fields<'_>,
    out: &mut DiagnosticSink,
) -> (Vec<Spanned<WorkloadName>>, DependencyConditions) {
    let mut all = vec![];
    let mut conditions = DependencyConditions::default();
    for field in fields.all("depends-on") {
        let inner = field.node.map(|node| Fields::of(node, field.known, &fields.owner, out));
        let until = inner.as_ref().and_then(|inner| inner.one("until"));
        let until = until.and_then(|field| choice(field, &[("healthy", false), ("started", true)], out).ok());
        let is_start = until.is_some_and(|until| until.value);
        let mut flag = |name| Some(values::flag(inner.as_ref()?.one(name)?, out).ok()?.value);
        let is_optional = flag("required") == Some(false);
        let restarts = flag("restart") == Some(true);
        for text in texts(&field.without_fields(), out) {
            let Ok(name) = name::read::<WorkloadName>("service or task", &text.value, text.span, out) else {
                continue;
            };
            conditions.awaits_start.extend(is_start.then(|| name.value.clone()));
            conditions.optional_dependencies.extend(is_optional.then(|| name.value.clone()));
            conditions.restarts_with.extend(restarts.then(|| name.value.clone()));
            all.push(name);
        }
    }
    (check::lists::without_duplicates("depends-on", all, out), conditions)
}
