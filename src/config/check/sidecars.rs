//! A sidecar uses the network of a service in private mode, which decides how often it runs and how it is reached.

use std::collections::BTreeMap;

use mill_model::WorkloadName;

use crate::code::Code;
use crate::draft::{Project, Service, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, did_you_mean};
use crate::span::Span;

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    let services: BTreeMap<&WorkloadName, (&Workload, &Service)> = project
        .workloads
        .iter()
        .filter_map(|workload| Some((&workload.name.as_ref().ok()?.value, (workload, workload.service()?))))
        .collect();
    for sidecar in &project.workloads {
        let mode = sidecar.container.lists.get("network").and_then(|written| written.first());
        let Some((name, mode)) = sidecar.container.options.network.owner.as_ref().zip(mode) else { continue };
        let Some((owner, of_owner)) = services.get(name) else {
            let finding = RawDiagnostic::new(
                Code::UnknownDependency,
                mode.span,
                format!("there is no service `{name}`"),
            );
            let similar = did_you_mean(name.as_str(), services.keys().map(|name| name.as_str()));
            let finding = finding.because("a sidecar uses the network of a service in the same file");
            out.error(finding.hint("name a service of this project").maybe_hint(similar));
            continue;
        };
        if !owner.container.options.network.is_private() {
            let finding =
                RawDiagnostic::new(Code::BadChoice, mode.span, format!("`{name}` isn't in private mode"));
            let finding = finding
                .because("only a container's own network can be shared")
                .see(owner.span, "the service");
            out.error(finding.hint("give it `network \"private\"`"));
        }
        if let Some(service) = sidecar.service() {
            check_fields(service, name, out);
            check_replicas(sidecar, (name, of_owner), out);
        }
    }
}

fn check_fields(service: &Service, owner: &WorkloadName, out: &mut DiagnosticSink) {
    let is_scaled = service.per_node || service.replicas.value > 1;
    let fields: [(&str, Option<Span>); 5] = [
        ("route", service.routes.first().map(|route| route.span)),
        ("listen", service.listen.first().map(|port| port.span)),
        ("allow", service.allow.first().map(|callers| callers.span)),
        ("replicas", is_scaled.then_some(service.replicas.span)),
        (
            "canary",
            service.update.canary.as_ref().filter(|canary| canary.value > 0).map(|canary| canary.span),
        ),
    ];
    for (field, span) in fields.into_iter().filter_map(|(field, span)| Some((field, span?))) {
        let finding = RawDiagnostic::new(Code::BadChoice, span, format!("a sidecar can't have `{field}`"));
        let finding =
            finding.because(format!("it runs beside each replica of `{owner}`, and has its address"));
        out.error(finding.hint(format!("move it to `{owner}`")));
    }
}

fn check_replicas(sidecar: &Workload, (name, owner): (&WorkloadName, &Service), out: &mut DiagnosticSink) {
    let has_canary = owner.update.canary.as_ref().is_some_and(|canary| canary.value > 0);
    let is_scaled = owner.per_node || owner.replicas.value > 1 || has_canary;
    if let Some(volume) = sidecar.container.persistent_volumes().find(|volume| is_scaled && !volume.shared) {
        let message =
            format!("the volume `{}` can't be mounted beside each replica of `{name}`", volume.name.value);
        let finding = RawDiagnostic::new(Code::BadChoice, volume.name.span, message);
        let finding = finding.because("only one container can mount it at a time");
        out.error(finding.hint(format!("run one replica of `{name}`, without a canary")));
    }
}
