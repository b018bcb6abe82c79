//! Lists all that an operator should mend. The console, the dashboard, the metrics and notifications show this one list.

use mill_api::nodes::{Node, NodeState};
use mill_api::plan::NodeRefusal;
use mill_api::services::{Service, ServiceState};
use mill_fsm::{Cluster, Outcome, Project};
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::problem::Problem;
use mill_model::text::cut;
use mill_model::{NodeId, NodeName, Timestamp};

use super::warnings::{self, Warning};
use super::{View, deploys, failures, nodes, services, why};

/// The problems that every node knows of.
/// The failures of a rehearsal's copy are its result, and no problem.
pub fn of_cluster(view: &View<'_>, now: Timestamp) -> Vec<Problem> {
    let down = nodes::nodes(view).into_iter().filter(|node| node.state == NodeState::Down);
    let down = down.map(|node| of_down_node(view.cluster, &node));
    let services = services::services(view).into_iter().filter_map(|service| of_service(view, service));
    let deploys = view.cluster.projects.values().filter_map(|project| of_last_deploy(view.cluster, project));
    down.chain(warnings::of_cluster(view, now).into_iter().map(of_warning))
        .chain(services)
        .chain(deploys)
        .filter(|problem| problem.project.as_ref().is_none_or(|it| view.cluster.rehearsal_in(it).is_none()))
        .collect()
}

/// Returns the problem of a warning that only this node knows of.
pub fn seen_by(node: &NodeName, warning: Warning) -> Problem {
    let problem = of_warning(warning);
    let what =
        if problem.what.contains(node.as_str()) { problem.what } else { format!("{node}: {}", problem.what) };
    Problem { what, seen_by: Some(node.clone()), ..problem }
}

fn of_down_node(cluster: &Cluster, node: &Node) -> Problem {
    let name = &node.name;
    let problem = Problem { subject: name.to_string(), is_urgent: true, ..Problem::default() };
    if node.machine_up {
        return Problem {
            kind: "daemon_down".to_owned(),
            what: format!("the daemon of {name} is down; its containers run without supervision"),
            hint: format!("on {name}, check `journalctl -u mill` and run `systemctl restart mill`"),
            ..problem
        };
    }
    Problem {
        kind: "node_down".to_owned(),
        what: format!("{name} is down"),
        hint: down_node_hint(cluster, node.id, name),
        ..problem
    }
}

/// Doesn't recommend the removal of a node that has data. The hint names no volume, because all projects see it.
fn down_node_hint(cluster: &Cluster, node: NodeId, name: &NodeName) -> String {
    let own = || {
        cluster.volumes.values().filter(|it| it.node == node && it.backing().is_on_node() && !it.is_deleted)
    };
    if own().any(|volume| volume.standby.as_ref().is_some_and(|standby| standby.synced.is_some())) {
        "start it again, or run `mill volume failover VOLUME` for the volumes that have a standby copy in `mill volume list`".to_owned()
    } else if cluster.mirrors.values().any(|mirror| mirror.pair.primary == node && mirror.has_usable_copy()) {
        "start it again: it may have the newest data of a mirrored volume, which `mill volume list` shows"
            .to_owned()
    } else if own().next().is_some() {
        "start it again: it has the only copy of a volume. Check the backups in `mill volume list` before you remove the node".to_owned()
    } else {
        format!("start it again; if it is permanently gone, `mill remove {name}`")
    }
}

pub fn of_warning(warning: Warning) -> Problem {
    Problem {
        kind: warning.alarm.kind().to_owned(),
        what: cut(warning.to_string(), PROBLEM_CHARS_MAX),
        hint: warning.alarm.advice().todo.to_owned(),
        subject: warning.subject,
        is_urgent: warning.is_urgent,
        project: warning.project,
        ..Problem::default()
    }
}

fn of_service(view: &View<'_>, service: Service) -> Option<Problem> {
    let Service { workload, healthy, wanted, state, .. } = service;
    let (kind, state_text) = match state {
        ServiceState::Degraded | ServiceState::Down => {
            ("service", format!("has {healthy} of {wanted} replicas healthy"))
        }
        // Others are run by a person or by a deploy, who get the result.
        ServiceState::Failed if service.schedule.is_some() => ("task_failed", "has failed".to_owned()),
        _ => return None,
    };
    let reason = why::reasons(view, &workload).into_iter().next();
    let cause = reason.as_ref().map(|reason| match reason.nodes.as_slice() {
        [] => format!(": {}", reason.what),
        nodes => format!(": {}: {}", reason.what, NodeRefusal::in_short(nodes)),
    });
    Some(Problem {
        kind: kind.to_owned(),
        subject: workload.to_string(),
        is_urgent: state == ServiceState::Down,
        what: cut(format!("{workload} {state_text}{}", cause.unwrap_or_default()), PROBLEM_CHARS_MAX),
        hint: reason.and_then(|it| it.hint).unwrap_or_else(|| format!("`mill why {workload}` says more")),
        project: Some(workload.project),
        service: Some(workload.name),
        ..Problem::default()
    })
}

/// A failed deploy is a problem until another one of its project succeeds.
fn of_last_deploy(cluster: &Cluster, project: &Project) -> Option<Problem> {
    let last = project
        .history
        .iter()
        .rev()
        .find(|past| matches!(past.outcome, Outcome::Succeeded | Outcome::Failed));
    let id = last.filter(|past| past.outcome == Outcome::Failed)?.deploy;
    let failed =
        cluster.deploys.get(&id).and_then(|deploy| Some((deploy, *deploys::failed(deploy).first()?)));
    let cause =
        failed.map(|(deploy, step)| format!(": {}: {}", step.name, deploys::reason(cluster, deploy, step)));
    let hint = failed.and_then(|(deploy, step)| failures::step_hint(cluster, deploy, step));
    Some(Problem {
        kind: "deploy_failed".to_owned(),
        subject: project.name.to_string(),
        what: cut(
            format!("deploy #{id} of {} has failed{}", project.name, cause.unwrap_or_default()),
            PROBLEM_CHARS_MAX,
        ),
        hint: hint.unwrap_or_else(|| format!("`mill inspect '#{id}'` says why")),
        project: Some(project.name.clone()),
        service: failed.map(|(_, step)| step.name.clone()),
        deploy: Some(id),
        ..Problem::default()
    })
}
