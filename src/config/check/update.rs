//! An update that leaves nothing running in between is pointed out, and canaries or automatic updates that can't work are refused.

use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::spec::UpdateOrder;

use crate::code::Code;
use crate::draft::{Service, VolumeKind, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic};

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let Some(service) = workload.service() else { return };
    let (parallel, replicas) = (&service.update.parallel, service.replicas.value);
    let stop_first = service.update.order.as_ref().is_some_and(|order| order.value == UpdateOrder::StopFirst);
    if stop_first && replicas > 1 && parallel.value >= replicas {
        let finding =
            RawDiagnostic::new(Code::AllAtOnce, parallel.span, "an update stops all replicas at once");
        out.warning(finding.hint(format!("replace at most {} at a time", replicas - 1)));
    }
    check_canary(workload, service, out);
    check_overlap(workload, service, out);
    check_auto_update(workload, service, out);
}

fn check_auto_update(workload: &Workload, service: &Service, out: &mut DiagnosticSink) {
    let (Some(policy), Ok(image)) = (&service.auto_update, &workload.container.image) else { return };
    let (reason, hint) = if image.value.registry == CLUSTER_REGISTRY {
        ("it is built or pushed, and no registry has it", "remove `auto-update`")
    } else if image.value.digest.is_some() {
        ("its digest pins it", "remove `auto-update`, or the digest")
    } else {
        return;
    };
    let finding =
        RawDiagnostic::new(Code::BadImage, policy.span, "this image can't be updated automatically");
    out.error(finding.because(reason).hint(hint));
}

/// A replica that starts beside its predecessor can't have that one's anonymous volumes.
fn check_overlap(workload: &Workload, service: &Service, out: &mut DiagnosticSink) {
    if workload.container.options.anonymous_volumes.is_empty() && !service.keeps_image_volumes {
        return;
    }
    let order = service.update.order.as_ref().filter(|order| order.value == UpdateOrder::StartFirst);
    let canary = service.update.canary.as_ref().filter(|canary| canary.value > 0);
    if let Some(span) = order.map(|order| order.span).or(canary.map(|canary| canary.span)) {
        let finding = RawDiagnostic::new(
            Code::VolumeStartFirst,
            span,
            "two versions can't use an anonymous volume at once",
        );
        out.error(finding.hint("remove this, or remove `anonymous-volume` and `keep-image-volumes`"));
    }
}

fn check_canary(workload: &Workload, service: &Service, out: &mut DiagnosticSink) {
    let (update, container) = (&service.update, &workload.container);
    let Some(canary) = update.canary.as_ref().filter(|canary| canary.value > 0) else {
        if let Some(time) = &update.promote_after {
            let finding = RawDiagnostic::new(Code::BadCanary, time.span, "there is no canary to promote");
            out.error(finding.hint("add `canary=1`"));
        }
        return;
    };
    let has_volume = container.volumes.iter().any(|it| matches!(it.kind, Ok(VolumeKind::Persistent { .. })));
    let is_exclusive = has_volume || !container.options.cdi_devices.is_empty();
    let (message, hint) = match update.order.as_ref().map(|order| order.value) {
        _ if service.per_node => ("a per-node service can't have a canary", "remove `canary`"),
        Some(UpdateOrder::StopFirst) => {
            ("a canary can't be used with stop-first", "remove `canary` or `order`")
        }
        None if is_exclusive => (
            "a canary conflicts with a persistent volume or a device",
            "remove `canary`; if two versions can use it at once, write `order=\"start-first\"` and share it",
        ),
        None if container.options.network.is_host() => (
            "a canary conflicts with host mode",
            "remove `canary`; if it can run on another node, write `order=\"start-first\"`",
        ),
        Some(UpdateOrder::StartFirst) | None => return,
    };
    out.error(RawDiagnostic::new(Code::BadCanary, canary.span, message).hint(hint));
}
