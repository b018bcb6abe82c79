//! Each mount has a path of its own, and only a persistent volume may be at several.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::draft::{Volume, VolumeKind, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};
use crate::span::Span;
use crate::value::path::tidy;

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let container = &workload.container;
    let mut names: BTreeMap<&str, &Volume> = BTreeMap::new();
    for volume in &container.volumes {
        let first = *names.entry(volume.name.value.as_str()).or_insert(volume);
        if !std::ptr::eq(first, volume) && !is_same_persistent(first, volume) {
            let message = format!("the volume `{}` is mounted twice", volume.name.value);
            let finding = RawDiagnostic::new(Code::DuplicateVolume, volume.name.span, message).because(
                "only a persistent volume can be at two paths, with the same `size`, `shared` and `cloud`",
            );
            out.error(
                finding.hint("remove one of them, or rename it").see(first.name.span, "first mounted here"),
            );
        }
    }
    let mut paths: BTreeMap<String, Span> = BTreeMap::new();
    let secrets = container.secrets.iter().map(|secret| &secret.path);
    let options = ["file", "mount", "anonymous-volume", "tmpfs"]
        .into_iter()
        .filter_map(|name| container.lists.get(name))
        .flatten();
    for path in container.volumes.iter().map(|volume| &volume.path).chain(secrets).chain(options) {
        let key = tidy(&path.value);
        if let Some(first) = paths.get(&key) {
            let finding = RawDiagnostic::new(
                Code::DuplicatePath,
                path.span,
                format!("a second mount at {}", quote(&path.value)),
            );
            out.error(finding.hint("give it another path").see(*first, "the first"));
        } else {
            paths.insert(key, path.span);
        }
    }
}

fn is_same_persistent(first: &Volume, other: &Volume) -> bool {
    let settings = |volume: &Volume| match volume.kind {
        Ok(VolumeKind::Persistent { size }) => Some((size, volume.shared, volume.cloud)),
        _ => None,
    };
    settings(first).is_some() && settings(first) == settings(other)
}
