//! Reports features that the grammar knows but this version doesn't support yet. They are accepted and checked, but a
//! deploy refuses them.

use crate::code::Code;
use crate::draft::{Kind, Project, Task, VolumeKind, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};
use crate::span::Span;

pub(crate) fn check(project: &Project, out: &mut DiagnosticSink) {
    for workload in &project.workloads {
        container(workload, out);
        for field in &workload.reserved {
            refuse(field.span, &format!("`{}`", field.value), "remove it", out);
        }
        schedule(workload, out);
    }
}

fn refuse(span: Span, what: &str, hint: &str, out: &mut DiagnosticSink) {
    out.error(RawDiagnostic::new(Code::NotServed, span, format!("{what} can't be deployed")).hint(hint));
}

fn container(workload: &Workload, out: &mut DiagnosticSink) {
    for volume in &workload.container.volumes {
        let what = match &volume.kind {
            Ok(VolumeKind::Persistent { .. }) if workload.service().is_none() => {
                "a persistent volume of a task"
            }
            Ok(VolumeKind::Nfs { .. }) => "a volume of a file server",
            Ok(VolumeKind::Persistent { .. } | VolumeKind::Ephemeral { .. }) | Err(_) => continue,
        };
        refuse(
            volume.name.span,
            what,
            "an `ephemeral=#true` volume is served; it begins empty with each replica",
            out,
        );
    }
}

fn schedule(workload: &Workload, out: &mut DiagnosticSink) {
    if let Kind::Task(Task { schedule: Some(schedule), .. }) = &workload.kind {
        refuse(schedule.span, "a schedule", "remove it, and start the task from a cron of your own", out);
    }
}
