//! A request or connection from outside goes to one service only.

use std::collections::BTreeMap;

use mill_model::limits::{PUBLISHED_PORTS_MAX, ROUTES_PER_PROJECT_MAX};

use crate::code::Code;
use crate::draft::{Project, Route};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};

pub(super) fn check(project: &Project, out: &mut DiagnosticSink) {
    check_routes(project, out);
    let mut first = BTreeMap::new();
    let services = project.workloads.iter().filter_map(|workload| workload.service());
    let mut sockets: usize = 0;
    for published in services.flat_map(|service| &service.listen) {
        sockets = sockets.saturating_add(published.value.sockets());
        if sockets > PUBLISHED_PORTS_MAX {
            let message = format!("a cluster publishes at most {PUBLISHED_PORTS_MAX} ports");
            out.error(
                RawDiagnostic::new(Code::TooMany, published.span, message)
                    .hint("publish a narrower range, or use host mode"),
            );
            return;
        }
        let clash =
            published.value.ports().find_map(|(port, _)| Some((port, first.insert(port, published.span)?)));
        if let Some((port, other)) = clash {
            let finding =
                RawDiagnostic::new(Code::ListenClash, published.span, format!("a second `listen` at {port}"));
            out.error(finding.hint("give them different numbers").see(other, "the other"));
        }
    }
}

fn check_routes(project: &Project, out: &mut DiagnosticSink) {
    let mut first: BTreeMap<(&str, &str), &Route> = BTreeMap::new();
    let services = project.workloads.iter().filter_map(|workload| workload.service());
    for (number, route) in services.flat_map(|service| &service.routes).enumerate() {
        if number == ROUTES_PER_PROJECT_MAX {
            let message = format!("a project has at most {ROUTES_PER_PROJECT_MAX} routes");
            let finding = RawDiagnostic::new(Code::TooMany, route.span, message);
            out.error(finding.hint("a wildcard such as `*.example.com` covers many hosts"));
            return;
        }
        let key = (route.value.host.as_str(), route.value.path.as_str());
        if let Some(other) = first.get(&key) {
            let message =
                format!("a second route for {}", quote(&format!("{}{}", route.value.host, route.value.path)));
            let finding = RawDiagnostic::new(Code::RouteClash, route.span, message);
            out.error(finding.hint("give them different hosts or paths").see(other.span, "the first"));
        } else {
            first.insert(key, route);
        }
    }
}
