//! `allow` names what the project has, and all of the project that are told the service's address.

use std::collections::BTreeMap;

use mill_model::isolation::Callers;
use mill_model::names::{Workload as WorkloadId, WorkloadName};
use mill_model::template::Part;

use super::references::is_own;
use crate::code::Code;
use crate::draft::{Project, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, did_you_mean};

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    let Ok(own) = &project.name else { return };
    let named =
        project.workloads.iter().filter_map(|workload| Some((&workload.name.as_ref().ok()?.value, workload)));
    let workloads: BTreeMap<&WorkloadName, &Workload> = named.collect();
    for (name, workload) in &workloads {
        for callers in workload.service().iter().flat_map(|service| &service.allow) {
            if let Callers::One(caller) = &callers.value
                && caller.project == *own
                && !workloads.contains_key(&caller.name)
                && !out.is_full()
            {
                let message = format!("there is no service or task `{}`", caller.name);
                let meant = did_you_mean(caller.name.as_str(), workloads.keys().map(|name| name.as_str()));
                let hint = meant.unwrap_or_else(|| {
                    "write `PROJECT/NAME` for a service or task of another project".to_owned()
                });
                let finding = RawDiagnostic::new(Code::UnknownService, callers.span, message);
                out.error(finding.because("`allow` would block the intended service or task").hint(hint));
            }
        }
        let caller = WorkloadId { project: own.clone(), name: (*name).clone() };
        for reference in workload.references() {
            let Part::Service(target) = &reference.value else { continue };
            let service =
                workloads.get(&target.name).filter(|_| is_own(target, Some(own)) && target.name != **name);
            let allow =
                service.and_then(|service| service.service()).map_or(&[][..], |service| &service.allow);
            if let Some(first) =
                allow.first().filter(|_| !allow.iter().any(|callers| callers.value.includes(&caller)))
            {
                let message = format!("`{}` doesn't allow `{name}`", target.name);
                let finding = RawDiagnostic::new(Code::NotAllowed, reference.span, message)
                    .see(first.span, "it allows");
                out.warning(finding.hint(format!("add `allow from=\"{name}\"` to `{}`", target.name)));
            }
        }
    }
}
