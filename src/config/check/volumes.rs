//! A persistent volume that isn't shared has one writer: one replica, of one service or task, and the old before the new.

use std::collections::BTreeMap;

use mill_model::Bytes;
use mill_model::spec::UpdateOrder;

use crate::code::Code;
use crate::draft::{Directory, Project, Volume, VolumeKind, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    check_backups(project, out);
    check_directories(project, out);
    let mut holders: BTreeMap<&str, (&Workload, &Volume)> = BTreeMap::new();
    for workload in &project.workloads {
        check_kinds(workload, out);
        check_standbys(workload, out);
        for volume in workload.container.persistent_volumes() {
            check_service(workload, volume, out);
            let (holder, first) = *holders.entry(volume.name.value.as_str()).or_insert((workload, volume));
            if holder.span != workload.span {
                check_second_user(volume, (holder, first), out);
            }
        }
    }
}

fn check_kinds(workload: &Workload, out: &mut DiagnosticSink) {
    let cloud = workload.container.persistent_volumes().find(|volume| volume.cloud);
    for volume in &workload.container.volumes {
        let name = &volume.name.value;
        let refuse = |message: String| RawDiagnostic::new(Code::VolumeKind, volume.name.span, message);
        let finding = match (&volume.kind, cloud) {
            (Ok(VolumeKind::Persistent { size: None }), _) if volume.cloud => {
                refuse(format!("the cloud volume `{name}` has no size"))
                    .because("the provider needs a size to create the volume")
                    .hint("add one: `size=\"10G\"`")
            }
            (Ok(VolumeKind::Persistent { .. }), Some(other)) if !volume.cloud => {
                refuse(format!("the volume `{name}` would keep a cloud volume on its node"))
                    .because("a cloud volume moves when its node fails, and this one can't follow")
                    .hint("add `cloud=#true` or `ephemeral=#true` to this volume")
                    .see(other.name.span, "the cloud volume")
            }
            (Ok(VolumeKind::Ephemeral { .. } | VolumeKind::Nfs { .. }), _) if volume.cloud => {
                refuse(format!("the volume `{name}` has conflicting types"))
                    .hint("keep one of `cloud`, `ephemeral` and `nfs`")
            }
            (Ok(VolumeKind::Nfs { .. }), _) if volume.copy == Some(true) => {
                refuse(format!("the volume `{name}` can't get the image's files"))
                    .because("the NFS server provides the volume's files")
                    .hint("remove `copy`")
            }
            _ => continue,
        };
        out.error(finding);
    }
}

fn check_standbys(workload: &Workload, out: &mut DiagnosticSink) {
    for volume in &workload.container.volumes {
        let Some(standby) = &volume.standby else { continue };
        let (place, hint) = match volume.kind {
            Ok(VolumeKind::Ephemeral { .. } | VolumeKind::Nfs { .. }) => {
                (", which isn't persistent", "remove `standby`")
            }
            _ if volume.cloud => {
                (", which is a cloud volume", "remove `standby`: a cloud volume fails over without a copy")
            }
            _ if workload.service().is_none() => {
                (" in a task", "move `standby` to a service that shares the volume")
            }
            _ => continue,
        };
        let message = format!("a standby copy of the volume `{}`{place}", volume.name.value);
        let finding = RawDiagnostic::new(Code::VolumeKind, standby.span, message);
        out.error(
            finding.because("only a service's persistent volume on a node's disk can have one").hint(hint),
        );
    }
}

fn check_backups(project: &Project, out: &mut DiagnosticSink) {
    let mut first = BTreeMap::new();
    for workload in &project.workloads {
        for backup in workload.container.backups() {
            let name = &backup.value.volume;
            let volume = workload.container.volumes.iter().find(|volume| volume.name.value == *name);
            let refuse = |message: String, hint: &str| {
                RawDiagnostic::new(Code::VolumeKind, backup.span, message).hint(hint)
            };
            if volume.is_some_and(|it| {
                matches!(it.kind, Ok(VolumeKind::Ephemeral { .. } | VolumeKind::Nfs { .. }))
            }) {
                out.error(refuse(
                    format!("the volume `{name}` isn't persistent, so it can't be backed up"),
                    "remove `backup`",
                ));
            } else if workload.service().is_none() {
                let hint = "move `backup` to a service that shares the volume, or run `mill volume backup`";
                out.error(refuse(format!("a task can't schedule backups of the volume `{name}`"), hint));
            } else if let Some(other) = first.insert(name, backup.span) {
                let finding = refuse(
                    format!("the volume `{name}` has more than one `backup`"),
                    "keep the one at the service in which `before` runs",
                );
                out.error(finding.see(other, "first given here"));
            }
        }
    }
}

/// The `volume` of a mount names one directory of one node, and no other volume.
fn check_directories(project: &Project, out: &mut DiagnosticSink) {
    let volumes = project.workloads.iter().flat_map(|workload| &workload.container.volumes);
    let mut first: BTreeMap<_, _> =
        volumes.map(|volume| (&volume.name.value, (None, volume.name.span))).collect();
    for workload in &project.workloads {
        for Directory { name, source, .. } in &workload.container.directories {
            let refuse = |message: String| RawDiagnostic::new(Code::VolumeKind, name.span, message);
            let (first_source, first_span) = *first.entry(&name.value).or_insert((Some(source), name.span));
            if first_source != Some(source) {
                let finding = refuse(format!("the name `{}` is used for two volumes", name.value));
                out.error(finding.hint("rename one of them").see(first_span, "the other one"));
            } else if workload.service().is_some_and(|service| service.per_node) {
                let finding = refuse(format!(
                    "the volume `{}` would be a separate directory on every node",
                    name.value
                ));
                out.error(finding.hint("remove `volume`, or run the service on one node"));
            }
        }
    }
}

fn check_service(workload: &Workload, volume: &Volume, out: &mut DiagnosticSink) {
    let Some(service) = workload.service() else { return };
    let replicas = &service.replicas;
    if service.per_node || replicas.value > 1 && !volume.shared {
        let count = if service.per_node { "all nodes'".to_owned() } else { replicas.value.to_string() };
        let message = format!("{count} replicas would share the volume `{}`", volume.name.value);
        let finding = RawDiagnostic::new(Code::VolumeReplicas, replicas.span, message).hint(
            "set `replicas 1`; or give each its own by `ephemeral=#true`, or run them all on one node by `shared=#true`",
        );
        out.error(finding.see(volume.name.span, "the volume"));
    }
    let order = service
        .update
        .order
        .as_ref()
        .filter(|order| order.value == UpdateOrder::StartFirst && !volume.shared);
    if let Some(order) = order {
        let message = format!("start-first conflicts with the persistent volume `{}`", volume.name.value);
        let finding = RawDiagnostic::new(Code::VolumeStartFirst, order.span, message);
        out.error(finding.hint("remove `order`: stop-first is implied").see(volume.name.span, "the volume"));
    }
}

fn check_second_user(volume: &Volume, (holder, first): (&Workload, &Volume), out: &mut DiagnosticSink) {
    let (name, at) = (&volume.name.value, volume.name.span);
    let finding = if !(volume.shared && first.shared) {
        let message = format!("the volume `{name}` belongs to another {} already", holder.what());
        RawDiagnostic::new(Code::VolumeShared, at, message)
            .hint("set `shared=#true` on both mounts to run them on one node, or use separate volumes")
    } else if volume.cloud != first.cloud {
        RawDiagnostic::new(Code::VolumeKind, at, format!("the volume `{name}` has conflicting types"))
            .hint("set `cloud=#true` on both mounts, or on neither")
    } else if size(volume) != size(first) {
        RawDiagnostic::new(Code::VolumeKind, at, format!("the volume `{name}` has two sizes"))
            .because("the workload that starts first creates the volume")
            .hint("set the same `size` on both mounts, or on neither")
    } else {
        return;
    };
    out.error(finding.see(first.name.span, "mounted here"));
}

const fn size(volume: &Volume) -> Option<Bytes> {
    match volume.kind {
        Ok(VolumeKind::Persistent { size }) => size,
        _ => None,
    }
}
