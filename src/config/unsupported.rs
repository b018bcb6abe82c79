//! Reports the one feature that the grammar knows and this version doesn't support: volumes of a file server. They are accepted
//! and checked, but a deploy refuses them.

use crate::code::Code;
use crate::draft::{Project, VolumeKind};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};

pub(crate) fn check(project: &Project, out: &mut DiagnosticSink) {
    let volumes = project.workloads.iter().flat_map(|workload| &workload.container.volumes);
    for volume in volumes.filter(|volume| matches!(volume.kind, Ok(VolumeKind::Nfs { .. }))) {
        let finding = RawDiagnostic::new(
            Code::NotServed,
            volume.name.span,
            "a volume of a file server can't be deployed",
        );
        out.error(finding.hint("mount the export on the node, and give it to the service by `mount`"));
    }
}
