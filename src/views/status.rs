//! The cluster on one page.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::status::{Alarm, Status};
use mill_control::certificates::{CertificateProblem, ProblemCause, problems};
use mill_fsm::{Cluster, Runnable};
use mill_model::volume::file_server;
use mill_model::{ClockJump, Timings};
use mill_model::{NodeName, Timestamp};

use super::{View, deploys, nodes, services};

/// The page, as the node of that name and version sees it.
pub fn status(view: &View<'_>, node: NodeName, version: &str, now: Timestamp) -> Status {
    let leader = view.role.leader.map(|id| view.node_name(id));
    let open = view.cluster.deploys.values().filter(|deploy| deploy.outcome.is_none());
    let warnings = warnings(view, now).into_iter().chain(file_servers(view, &node)).collect();
    Status {
        node,
        version: version.to_owned(),
        leader,
        nodes: nodes::nodes(view),
        services: services::services(view),
        deploys: open.map(|deploy| deploys::deploy(view.cluster, deploy)).collect(),
        warnings,
    }
}

/// Websites that are named one by one. With more of them the cause is probably the same.
const WEBSITES_NAMED: usize = 3;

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

fn certificate_problem(problem: &CertificateProblem<'_>, now: Timestamp) -> String {
    let CertificateProblem { host, until, cause } = problem;
    let state = match until {
        None => "has none".to_owned(),
        Some(until) if now >= *until => format!("had one until {until}"),
        Some(until) => format!("has one until {until}"),
    };
    let why = match cause {
        ProblemCause::Order(None) => String::new(),
        ProblemCause::Order(Some(reason)) => format!("; the last order failed: {reason}"),
        ProblemCause::Own => "; it is your own: `mill cert add` replaces it".to_owned(),
        ProblemCause::OwnKeyKnown => {
            "; it is your own, and a removed node knows its key: `mill cert add` replaces it".to_owned()
        }
    };
    format!("{host} {state}{why}")
}

/// A warning for each file server that the visible containers of this node wait for.
fn file_servers(view: &View<'_>, node: &NodeName) -> impl Iterator<Item = String> {
    view.moment.silent_servers.iter().filter_map(move |server| {
        let own =
            view.cluster.allocs_on(view.cluster.node_named(node)?.facts.id).filter(|alloc| alloc.is_live());
        let mounts = |runnable: &Runnable| runnable.container().exports().any(|it| file_server(it) == server);
        let waiting = own.filter(|alloc| view.cluster.runnables.get(&alloc.version.hash).is_some_and(mounts));
        let names: BTreeSet<String> = waiting.map(|alloc| alloc.workload.to_string()).collect();
        let names = names.into_iter().reduce(|all, next| format!("{all}, {next}"))?;
        Some(format!("{}: {server}; on {node} reads and writes wait in {names}", Alarm::FileServer.as_str()))
    })
}

fn warnings(view: &View<'_>, now: Timestamp) -> Vec<String> {
    let mut alarms: Vec<(Alarm, String)> = vec![];
    let waits = "what runs goes on, writes are refused";
    if let Some(trouble) = &view.trouble {
        alarms.push((Alarm::LogTrouble, format!(": {waits}: {trouble}")));
    } else if view.role.leader.is_none() {
        alarms.push((Alarm::NoLeader, format!(": {waits}")));
    }
    if view.moment.is_sealed {
        alarms.push((Alarm::Sealed, ": containers with secrets wait for `mill unseal`".to_owned()));
    }
    if let Some(halt) = &view.halted {
        alarms.push((Alarm::Halted, format!(": {halt}")));
    }
    if let Some(reason) = &view.moment.unmapped {
        alarms.push((Alarm::Unmapped, format!(": programs must listen on $PORT ({reason})")));
    }
    if let Some(trouble) = &view.moment.ingress_trouble {
        alarms.push((Alarm::Ingress, format!(": {trouble}; other nodes do")));
    }
    for problem in certificate_problems(view.cluster, now, view.timings) {
        alarms.push((Alarm::Certificate, format!(": {problem}")));
    }
    for trouble in mill_control::backups::troubles(view.cluster, now, view.timings) {
        alarms.push((Alarm::StoreBackup, format!(": {trouble}")));
    }
    if let Some(trouble) = &view.moment.backup_trouble {
        alarms.push((Alarm::Backup, format!(": {trouble}")));
    }
    for [one, other] in view.pairs_apart() {
        alarms.push((Alarm::Apart, format!(": {one} and {other}; `mill doctor` says what to do")));
    }
    for node in &view.silent_runtimes {
        alarms.push((Alarm::Runtime, format!(": {node} gets no replicas")));
    }
    let expiring = view.cluster.registries.iter().filter(|(_, login)| login.expires_soon(now));
    for (host, at) in expiring.filter_map(|(host, login)| Some((host, login.expires_at()?))) {
        alarms.push((Alarm::PasswordExpires, format!(" at {at}: images of {host} can't be pulled then")));
    }
    if let Some(ClockJump { at, by_ms }) = view.jump {
        let by = humantime::format_duration(Duration::from_millis(by_ms.unsigned_abs() / 1000 * 1000));
        let whither = if by_ms < 0 { "back" } else { "forward" };
        alarms.push((Alarm::ClockSet, format!(" {whither} by {by} at {at}; deadlines don't mind")));
    }
    alarms.into_iter().map(|(alarm, detail)| format!("{}{detail}", alarm.as_str())).collect()
}
