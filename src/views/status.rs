//! The cluster on one page.

use mill_api::status::{Alarm, Status};
use mill_control::certificates::problems;
use mill_fsm::Cluster;
use mill_model::{NodeName, ProjectName, Timestamp, Timings};

use super::warnings::{self, certificate_problem};
use super::{View, backups, deploys, nodes, services};

/// Websites that are named one by one. With more of them the cause is probably the same.
const WEBSITES_NAMED: usize = 3;

/// The page, as the node of that name and version sees it.
pub fn status(view: &View<'_>, node: NodeName, version: &str, now: Timestamp) -> Status {
    let leader = view.role.leader.map(|id| view.node_name(id));
    let open = view.cluster.deploys.values().filter(|deploy| deploy.outcome.is_none());
    let all = warnings::of_node(view, &node).into_iter().chain(warnings::of_cluster(view, now));
    let mut warnings: Vec<String> =
        all.filter(|it| it.alarm != Alarm::Certificate).map(|it| it.to_string()).collect();
    let certificates = certificate_problems(view.cluster, now, view.timings).into_iter();
    warnings.extend(certificates.map(|problem| format!("{}: {problem}", Alarm::Certificate.as_str())));
    // A rehearsal's copy is expected to fail at times, and its command reports that.
    let is_listed = |project: &ProjectName| view.cluster.rehearsal_in(project).is_none();
    let (all_services, verdicts) = (services::services(view), crate::availability::verdicts(view));
    Status {
        node,
        version: version.to_owned(),
        leader,
        nodes: nodes::nodes(view),
        services: all_services.into_iter().filter(|it| is_listed(&it.workload.project)).collect(),
        deploys: open.map(|deploy| deploys::deploy(view.cluster, deploy)).collect(),
        warnings,
        availability: verdicts.into_iter().filter(|it| is_listed(&it.project)).collect(),
        notes: backups::notes(view.cluster, now),
        incidents: crate::timeline::incidents(view, None),
    }
}

/// Describes the websites without a valid certificate, or with one that isn't renewed.
pub fn certificate_problems(cluster: &Cluster, now: Timestamp, timings: &Timings) -> Vec<String> {
    let problems = problems(cluster, now, timings);
    let rest = problems.len().saturating_sub(WEBSITES_NAMED);
    let more = (rest > 0).then(|| format!("{rest} more; `mill cert list` shows them"));
    problems
        .iter()
        .take(WEBSITES_NAMED)
        .map(|problem| certificate_problem(problem, now))
        .chain(more)
        .collect()
}
