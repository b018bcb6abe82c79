//! Checks that need the cluster's state: that some node could hold the workloads, that the services and other things
//! they refer to exist, and that their routes are free.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::names::{ProjectName, Workload as WorkloadId};
use mill_model::node::{LabelName, Labels};
use mill_model::ports::Port;
use mill_model::resources::Resources;
use mill_model::secret::SecretName;
use mill_model::spec::Place;
use mill_model::template::{Part, ServiceField, ServiceRef};

use super::environment::check_strings;
use super::references::is_own;
use crate::code::Code;
use crate::draft::{Project, Route, Workload};
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, did_you_mean, listed, quote};
use crate::span::Span;

/// Cluster state against which a file is checked, as plain data.
#[derive(Debug, Clone, Default)]
pub struct ClusterFacts {
    /// Resources that each node has for containers when it is empty. If empty, resources aren't checked.
    pub nodes: Vec<Resources>,
    /// Labels of each node that runs containers. If empty, placement isn't checked.
    pub labels: Vec<Labels>,
    /// The services of other projects with the ports that they declare.
    pub services_elsewhere: BTreeMap<WorkloadId, Vec<Port>>,
    /// The routes of other projects, by host and path.
    pub routes_elsewhere: BTreeMap<(String, String), WorkloadId>,
    /// New routes of the file on hosts of other projects, by host and path.
    pub hosts_elsewhere: BTreeMap<(String, String), HostOwner>,
    /// The secrets that the project may use.
    pub secrets: BTreeSet<SecretName>,
    /// Bytes of the secrets that the file names, as far as they are known.
    pub secret_bytes: BTreeMap<String, usize>,
}

/// Advice for a route on a host whose project the deployer may not deploy.
pub const HOST_TAKEN: &str = "use a different host, or deploy with a token that may deploy both projects";

/// Another project's claim to a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostOwner {
    /// The host. It differs from the route's if one of them is a wildcard that covers the other.
    pub host: String,
    /// A service that has a route there.
    pub service: WorkloadId,
    /// True if the deployer may deploy that project too, and so may share its hosts.
    pub may_share: bool,
}

pub(crate) fn check(project: &Project, facts: &ClusterFacts, out: &mut DiagnosticSink) {
    let own = project.name.as_ref().ok();
    for workload in &project.workloads {
        check_resources(workload, &facts.nodes, out);
        check_strings(workload, &facts.secret_bytes, out);
        for place in &workload.place {
            check_place(&place.value, place.span, &facts.labels, out);
        }
        workload.service().iter().flat_map(|service| &service.routes).for_each(|route| {
            check_route(route, facts, out);
            if let Some(users) = &route.users {
                check_secret(&users.value, users.span, own, facts, out);
            }
        });
        for secret in &workload.container.secrets {
            check_secret(&secret.name.value, secret.name.span, own, facts, out);
        }
        for reference in workload.references() {
            match &reference.value {
                Part::Service(service) if !is_own(service, own) => {
                    check_elsewhere(service, reference.span, facts, out);
                }
                Part::Secret(name) => check_secret(name, reference.span, own, facts, out),
                _ => {}
            }
        }
    }
}

fn check_secret(
    name: &str,
    span: Span,
    project: Option<&ProjectName>,
    facts: &ClusterFacts,
    out: &mut DiagnosticSink,
) {
    if facts.secrets.iter().any(|known| known.as_str() == name) {
        return;
    }
    let finding = RawDiagnostic::new(Code::UnknownSecret, span, format!("there is no secret `{name}`"));
    let meant = did_you_mean(name, facts.secrets.iter().map(SecretName::as_str));
    let hint = meant.unwrap_or_else(|| match project {
        Some(project) => format!("`mill secret set {name} --project {project}` sets it"),
        None => format!("`mill secret set {name}` sets it"),
    });
    out.error(finding.hint(hint));
}

fn check_route(route: &Route, facts: &ClusterFacts, out: &mut DiagnosticSink) {
    let key = (route.value.host.clone(), route.value.path.clone());
    let Some(by) = facts.routes_elsewhere.get(&key) else {
        if let Some(owner) = facts.hosts_elsewhere.get(&key) {
            check_host(route, owner, out);
        }
        return;
    };
    let name = quote(&format!("{}{}", route.value.host, route.value.path));
    let finding = RawDiagnostic::new(Code::RouteClash, route.span, format!("{name} is a route of `{by}`"));
    out.error(finding.hint(format!(
        "give it another host or path, or take the route out of project `{}` first",
        by.project
    )));
}

fn check_host(route: &Route, HostOwner { host, service, may_share }: &HostOwner, out: &mut DiagnosticSink) {
    let message = format!("the host {} belongs to `{service}`", quote(host));
    let finding = RawDiagnostic::new(Code::SharedHost, route.span, message);
    if *may_share {
        out.warning(finding.hint("use a separate host unless the two projects trust each other"));
    } else {
        out.error(finding.hint(HOST_TAKEN));
    }
}

fn check_resources(workload: &Workload, nodes: &[Resources], out: &mut DiagnosticSink) {
    let container = &workload.container;
    let wanted @ Resources { cpu, memory } = container.reserved();
    if nodes.is_empty() || nodes.iter().any(|node| node.holds(&wanted)) {
        return;
    }
    let most_cpu = nodes.iter().map(|node| node.cpu).max().unwrap_or_default();
    let most_memory = nodes.iter().map(|node| node.memory).max().unwrap_or_default();
    let cpu_span = container.cpu.reserved().map_or(workload.span, |cpu| cpu.span);
    let memory_span = container.memory.reserved().map_or(workload.span, |memory| memory.span);
    let (span, message, reason) = match (cpu > most_cpu, memory > most_memory) {
        (true, _) => {
            (cpu_span, format!("{cpu} cores"), format!("the largest node has {most_cpu} for containers"))
        }
        (_, true) => (
            memory_span,
            format!("{memory} of memory"),
            format!("the largest node has {most_memory} for containers"),
        ),
        _ => (
            workload.span,
            format!("{cpu} cores together with {memory} of memory"),
            "no single node has both".to_owned(),
        ),
    };
    let finding = RawDiagnostic::new(Code::TooLarge, span, format!("no node has {message}"));
    out.error(finding.because(reason).hint("request less, or add a larger node"));
}

/// Warns of a label that no node has at present: one may get it at any time, but a slip would wait for ever.
fn check_place(place: &Place, span: Span, nodes: &[Labels], out: &mut DiagnosticSink) {
    let (Place::Label { label, .. } | Place::Spread { label }) = place else { return };
    let values: BTreeSet<&str> =
        nodes.iter().filter_map(|labels| Some(labels.get(label.as_str())?.as_str())).collect();
    let (message, value) = match place {
        _ if nodes.is_empty() => return,
        Place::Label { is, .. } if values.contains(is.as_str()) => return,
        Place::Label { is, .. } => (format!("no node has the label `{label}={is}`"), is.as_str()),
        _ if !values.is_empty() => return,
        _ => (format!("no node has a label `{label}`"), "VALUE"),
    };
    let finding = RawDiagnostic::new(Code::UnknownLabel, span, message);
    let finding = match place {
        Place::Label { .. } => finding,
        _ => finding.because("without the label, replicas are only spread across nodes"),
    };
    let names = nodes.iter().flat_map(|labels| labels.keys().map(LabelName::as_str));
    let meant = if values.is_empty() { did_you_mean(label, names) } else { did_you_mean(value, values) };
    let way = || format!("`mill nodes` lists the labels; `mill node label NODE {label}={value}` adds one");
    out.warning(finding.hint(meant.unwrap_or_else(way)));
}

fn check_elsewhere(service: &ServiceRef, span: Span, facts: &ClusterFacts, out: &mut DiagnosticSink) {
    let Some(project) = service.project.clone() else { return };
    let target = WorkloadId { project, name: service.name.clone() };
    let Some(ports) = facts.services_elsewhere.get(&target) else {
        let finding =
            RawDiagnostic::new(Code::UnknownService, span, format!("there is no service `{target}`"));
        out.error(finding.hint(elsewhere_hint(&target.project, &target, facts)));
        return;
    };
    let labels: Vec<String> = ports.iter().map(Port::label).collect();
    match &service.field {
        ServiceField::Address | ServiceField::Port if labels.is_empty() => {
            let finding =
                RawDiagnostic::new(Code::NoPort, span, format!("the service `{target}` declares no port"));
            out.error(finding.hint("it must declare what it listens on"));
        }
        ServiceField::NamedPort(port) if !labels.iter().any(|label| label == port.as_str()) => {
            let finding = RawDiagnostic::new(
                Code::UnknownPort,
                span,
                format!("the service `{target}` has no port `{port}`"),
            );
            let meant = did_you_mean(port.as_str(), labels.iter().map(String::as_str));
            out.error(finding.hint(meant.unwrap_or_else(|| format!("it declares {}", listed(&labels)))));
        }
        _ => {}
    }
}

fn elsewhere_hint(project: &ProjectName, target: &WorkloadId, facts: &ClusterFacts) -> String {
    let names: Vec<String> = facts.services_elsewhere.keys().map(ToString::to_string).collect();
    let meant = did_you_mean(&target.to_string(), names.iter().map(String::as_str));
    let deployed = facts.services_elsewhere.keys().any(|service| service.project == *project);
    meant.unwrap_or_else(|| match deployed {
        true => format!("`mill services` lists what the project `{project}` runs"),
        false => format!("deploy the project `{project}` first"),
    })
}
