//! A capability is either added or dropped.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::draft::Workload;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::span::Span;

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let list = |name| workload.container.lists.get(name).into_iter().flatten();
    let dropped: BTreeMap<&str, Span> = list("cap-drop").map(|cap| (cap.value.as_str(), cap.span)).collect();
    for added in list("cap-add") {
        let Some(dropped) = dropped.get(added.value.as_str()) else { continue };
        let finding = RawDiagnostic::new(
            Code::CapabilityClash,
            added.span,
            format!("`{}` is added and dropped", added.value),
        );
        out.error(finding.hint("remove it from one of the two").see(*dropped, "dropped here"));
    }
}
