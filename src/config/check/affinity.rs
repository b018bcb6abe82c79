//! `beside` and `apart-from` join only services that can obey. A partial deploy may leave the other one out, so the server checks the names.

use std::collections::BTreeMap;

use mill_model::WorkloadName;
use mill_model::spec::Place;

use crate::code::Code;
use crate::draft::{Project, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::span::Spanned;

type Services<'a> = BTreeMap<&'a WorkloadName, &'a Workload>;

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    let all = project.workloads.iter().filter(|workload| workload.service().is_some());
    let mut services = Services::new();
    services.extend(all.filter_map(|it| Some((&it.name.as_ref().ok()?.value, it))));
    for workload in &project.workloads {
        for rule in &workload.place {
            let Some(name) = rule.value.other_service() else { continue };
            if let Some(finding) =
                services.get(name).and_then(|other| check_pair(workload, rule, (name, other)))
            {
                out.error(finding);
            }
        }
    }
}

fn check_pair(
    own: &Workload,
    rule: &Spanned<Place>,
    (name, other): (&WorkloadName, &Workload),
) -> Option<RawDiagnostic> {
    let finding = |message: &str| RawDiagnostic::new(Code::BadChoice, rule.span, message);
    let is_per_node = |workload: &Workload| workload.service().is_some_and(|service| service.per_node);
    let is_beside = matches!(rule.value, Place::Beside { .. });

    if let Some(owner) = [own, other].iter().find_map(|it| it.container.options.network.owner.as_ref()) {
        let finding = finding("a sidecar can't be part of `beside` or `apart-from`");
        return Some(
            finding
                .because(format!("it runs wherever `{owner}` does"))
                .hint(format!("use `{owner}` in its place")),
        );
    }
    if is_per_node(own) || is_per_node(other) && !is_beside {
        let everywhere = if is_per_node(own) { "this service".to_owned() } else { format!("`{name}`") };
        let finding =
            finding("no node can be chosen by this rule").because(format!("{everywhere} runs on every node"));
        return Some(finding.hint("give the nodes a label, and place the services by it"));
    }
    if !is_beside {
        return None;
    }
    if own.place.iter().any(|it| it.value == Place::ApartFrom { service: name.clone() }) {
        return Some(
            finding(&format!("it can't be both beside `{name}` and apart from it"))
                .because("no node meets both rules")
                .hint("remove one of the rules"),
        );
    }
    let volume = own.container.persistent_volumes().next().filter(|_| own.service().is_some())?;
    let finding = finding("a service with a volume can't have `beside`")
        .because(format!("the volume `{}` stays on its node when `{name}` moves", volume.name.value));
    Some(finding.hint(format!(
        "write the rule on `{name}` instead; two services with volumes stay together if they share one"
    )))
}
