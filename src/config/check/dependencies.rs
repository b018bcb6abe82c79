//! `depends-on` names what is in the file, and never leads back to where it began, also not by way of `beside`.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::names::WorkloadName;
use mill_model::spec::Place;

use crate::code::Code;
use crate::draft::{Project, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, did_you_mean};
use crate::span::{Span, Spanned};

/// Dependencies of each service and task, by name.
type Graph<'a> = BTreeMap<&'a WorkloadName, &'a [Spanned<WorkloadName>]>;

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    let named = |workload: &'_ Workload| workload.name.as_ref().ok().map(|name| name.value.clone());
    let names: BTreeSet<WorkloadName> = project.workloads.iter().filter_map(named).collect();
    let awaited: Vec<_> = project.workloads.iter().map(awaited).collect();
    let mut graph = Graph::new();
    for (workload, awaited) in project.workloads.iter().zip(&awaited) {
        for wanted in workload.depends_on.iter().filter(|wanted| !names.contains(&wanted.value)) {
            let message = format!("there is no service or task `{}`", wanted.value);
            let hint = did_you_mean(wanted.value.as_str(), names.iter().map(WorkloadName::as_str));
            let hint = hint.unwrap_or_else(|| {
                "`depends-on` can't refer to another project; connect to its services by address at run time".to_owned()
            });
            out.error(RawDiagnostic::new(Code::UnknownDependency, wanted.span, message).hint(hint));
        }
        if let Ok(name) = &workload.name {
            graph.insert(&name.value, awaited);
        }
    }
    let rules: Vec<Span> = project.workloads.iter().flat_map(|it| &it.place).map(|rule| rule.span).collect();
    report_cycles(graph, &rules, out);
}

/// A workload starts after the services that it runs beside.
fn awaited(workload: &Workload) -> Vec<Spanned<WorkloadName>> {
    let companions = workload.place.iter().filter_map(|rule| match &rule.value {
        Place::Beside { service } => Some(Spanned::new(service.clone(), rule.span)),
        _ => None,
    });
    workload.depends_on.iter().cloned().chain(companions).collect()
}

/// Takes away, again and again, what waits for nothing that is left. The rest leads into cycles; each is
/// reported once, by walking along it.
fn report_cycles(mut graph: Graph<'_>, rules: &[Span], out: &mut DiagnosticSink) {
    let mut waiters: BTreeMap<&WorkloadName, Vec<&WorkloadName>> = BTreeMap::new();
    let mut open: BTreeMap<&WorkloadName, usize> = BTreeMap::new();
    for (name, wanted) in &graph {
        let inner: Vec<_> = wanted.iter().filter(|wanted| graph.contains_key(&wanted.value)).collect();
        open.insert(name, inner.len());
        for wanted in inner {
            waiters.entry(&wanted.value).or_default().push(name);
        }
    }
    let mut free: Vec<&WorkloadName> =
        open.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name).collect();
    while let Some(name) = free.pop() {
        graph.remove(name);
        for waiter in waiters.remove(name).unwrap_or_default() {
            let Some(count) = open.get_mut(waiter) else { continue };
            *count -= 1;
            if *count == 0 {
                free.push(waiter);
            }
        }
    }
    while let Some(start) = graph.keys().next().copied() {
        report_cycle_from(start, &mut graph, rules, out);
    }
}

/// Walks from `start` until it meets its own path or what was walked before, and takes the walked out.
fn report_cycle_from<'a>(
    start: &'a WorkloadName,
    graph: &mut Graph<'a>,
    rules: &[Span],
    out: &mut DiagnosticSink,
) {
    let mut path: Vec<&'a Spanned<WorkloadName>> = Vec::new();
    let mut at = BTreeMap::from([(start, 0)]);
    let mut name = start;
    let closed = loop {
        let wanted = graph.get(name).copied().unwrap_or_default();
        let Some(next) = wanted.iter().find(|wanted| graph.contains_key(&wanted.value)) else { break None };
        path.push(next);
        if let Some(begin) = at.get(&next.value) {
            break Some(*begin);
        }
        name = &next.value;
        at.insert(name, path.len());
    };
    for walked in at.keys() {
        graph.remove(*walked);
    }
    let Some(cycle) = closed.and_then(|begin| path.get(begin..)) else { return };
    let (Some(first), Some(last)) = (cycle.first(), cycle.last()) else { return };
    let names: Vec<&str> = cycle.iter().map(|step| step.value.as_str()).collect();
    const SHOWN_MAX: usize = 8;
    let mut shown = names.get(..SHOWN_MAX).unwrap_or(&names).join(" → ");
    if names.len() > SHOWN_MAX {
        shown.push_str(" → …");
    }
    let message = match cycle.len() {
        1 => format!("`{}` waits for itself", last.value),
        _ => format!("`{}` waits for itself: {} → {shown}", last.value, last.value),
    };
    let mut finding = RawDiagnostic::new(Code::DependencyCycle, first.span, message);
    if cycle.iter().any(|step| rules.contains(&step.span)) {
        finding = finding.because("a service starts after the one that it runs `beside`");
    }
    out.error(finding.hint(
        "remove one of these `depends-on`, and let the program retry until its dependency is available",
    ));
}
