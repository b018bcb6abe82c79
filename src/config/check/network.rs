//! The network settings of a container fit its network mode.

use std::collections::BTreeSet;

use mill_model::spec::NetworkMode;

use crate::code::Code;
use crate::draft::Workload;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};

/// Items of one network setting. They are part of each node's tables.
const ITEMS_MAX: usize = 64;

const NEED_PRIVATE_MODE: [&str; 6] = ["join", "mtu", "dns-round-robin", "dns", "dns-search", "dns-options"];

pub(super) fn check(workload: &Workload, out: &mut DiagnosticSink) {
    let container = &workload.container;
    let list = |name| container.lists.get(name).map_or(&[][..], Vec::as_slice);
    for name in NEED_PRIVATE_MODE {
        if let Some(first) = list(name).first().filter(|_| !container.options.network.is_private()) {
            let finding =
                RawDiagnostic::new(Code::BadChoice, first.span, format!("`{name}` needs private mode"));
            let finding = finding.because("it applies to a container's own network");
            out.error(finding.hint("add `network \"private\"`, or remove it"));
        }
        if let Some(extra) = list(name).get(ITEMS_MAX) {
            let message = format!("`{name}` has more than {ITEMS_MAX} items");
            out.error(RawDiagnostic::new(Code::TooMany, extra.span, message).hint("remove some"));
        }
    }
    let mut joined = BTreeSet::new();
    for (name, network) in list("join").iter().zip(&container.options.network.joins) {
        if !joined.insert((&network.name, network.shared)) {
            let message = format!("the network {} is joined twice", quote(&name.value));
            out.error(
                RawDiagnostic::new(Code::DuplicateField, name.span, message).hint("remove one of them"),
            );
        }
    }
    if container.options.network.is_host() {
        check_host(workload, out);
    }
    let mode = list("network").first();
    if let (NetworkMode::None, Some(mode), Some(port)) =
        (container.options.network.mode, mode, container.ports.first())
    {
        let finding = RawDiagnostic::new(
            Code::BadChoice,
            port.number.span,
            "a container without a network has no ports",
        );
        let finding = finding.because("it has only a loopback interface").see(mode.span, "its network mode");
        out.error(finding.hint("remove the port, or use `network \"private\"`"));
    }
}

fn check_host(workload: &Workload, out: &mut DiagnosticSink) {
    let container = &workload.container;
    for published in workload.service().into_iter().flat_map(|service| &service.listen) {
        let at = published.value.at;
        if container.ports.iter().any(|port| (port.number.value, port.protocol) == (at.number, at.protocol)) {
            let finding = RawDiagnostic::new(
                Code::ListenClash,
                published.span,
                format!("the program binds port {at} itself"),
            );
            let finding = finding.because("in host mode it has the node's ports");
            out.error(finding.hint("remove `listen`, or give it another number"));
        }
    }
}
