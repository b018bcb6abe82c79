//! Finds the alarms that a node can tell from the state and from its own condition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use mill_api::status::Alarm;
use mill_control::backups::{Trouble, troubles};
use mill_control::certificates::{CertificateProblem, ProblemCause, problems};
use mill_control::replica::Revert;
use mill_fsm::Runnable;
use mill_model::volume::file_server;
use mill_model::{ClockJump, NodeId, NodeName, ProjectName, Timestamp};

use super::View;

const WRITES_WAIT: &str = "containers keep running, but writes are refused";

/// An alarm about one subject.
#[derive(Debug, Clone)]
pub struct Warning {
    pub alarm: Alarm,
    pub subject: String,
    pub project: Option<ProjectName>,
    pub is_urgent: bool,
    /// The text that follows the alarm's own.
    pub detail: String,
}

impl Warning {
    pub fn new(alarm: Alarm, subject: &dyn fmt::Display, detail: String) -> Self {
        Self { alarm, subject: subject.to_string(), project: None, is_urgent: alarm.is_urgent(), detail }
    }

    #[must_use]
    pub fn in_project(self, project: &ProjectName) -> Self {
        Self { project: Some(project.clone()), ..self }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.alarm.as_str(), self.detail)
    }
}

/// The warnings that only this node knows of, without those about its disks and volumes.
pub fn of_node(view: &View<'_>, node: &NodeName) -> Vec<Warning> {
    let moment = &view.moment;
    let jump = |ClockJump { at, by_ms }| {
        let by = humantime::format_duration(Duration::from_millis(i64::unsigned_abs(by_ms) / 1000 * 1000));
        let whither = if by_ms < 0 { "back" } else { "forward" };
        format!(" {whither} by {by} at {at}; deadlines aren't affected")
    };
    let details = [
        (Alarm::LogTrouble, view.trouble.as_ref().map(|trouble| format!(": {WRITES_WAIT}: {trouble}"))),
        (
            Alarm::Sealed,
            moment.is_sealed.then(|| ": containers with secrets wait for `mill unseal`".to_owned()),
        ),
        (Alarm::Restored, view.revert.and_then(|revert| describe_revert(view, node, revert))),
        (Alarm::Halted, view.halted.as_ref().map(|halt| format!(": {halt}"))),
        (
            Alarm::Unmapped,
            moment.unmapped.as_ref().map(|why| format!(": programs must listen on $PORT ({why})")),
        ),
        (
            Alarm::Ingress,
            moment.ingress_trouble.as_ref().map(|trouble| format!(": {trouble}; other nodes do")),
        ),
        (Alarm::AppArmor, moment.profile_failure.as_ref().map(|why| format!(": {why}"))),
        (Alarm::Backup, moment.backup_trouble.as_ref().map(|trouble| format!(": {trouble}"))),
        (Alarm::ClockSet, view.jump.map(jump)),
    ];
    let own = details.into_iter().filter_map(|(alarm, detail)| Some(Warning::new(alarm, node, detail?)));
    own.chain(moment.silent_servers.iter().flat_map(|server| file_server_warnings(view, node, server)))
        .collect()
}

/// The warnings that every node knows of.
pub fn of_cluster(view: &View<'_>, now: Timestamp) -> Vec<Warning> {
    let mut all = vec![];
    if view.trouble.is_none() && view.role.leader.is_none() {
        all.push(Warning::new(Alarm::NoLeader, &"cluster", format!(": {WRITES_WAIT}")));
    }
    for problem in problems(view.cluster, now, view.timings) {
        let detail = format!(": {}", certificate_problem(&problem, now));
        let is_urgent = problem.until.is_none_or(|until| now >= until);
        all.push(Warning { is_urgent, ..Warning::new(Alarm::Certificate, &problem.host, detail) });
    }
    for (subject, trouble) in troubles(view.cluster, now, view.timings) {
        let detail = format!(": {trouble}");
        all.push(match subject {
            Trouble::Volume(id) => Warning::new(Alarm::StoreBackup, &id, detail).in_project(&id.project),
            Trouble::Shrunk(id) => Warning::new(Alarm::BackupShrunk, &id, detail).in_project(&id.project),
            Trouble::Stopped(id) => Warning::new(Alarm::BackupsStopped, &id, detail).in_project(&id.project),
            Trouble::State => Warning::new(Alarm::StoreBackup, &"cluster", detail),
            Trouble::Images => Warning::new(Alarm::StoreBackup, &"images", detail),
            Trouble::Damage => Warning::new(Alarm::Store, &"files", detail),
            Trouble::Location => Warning::new(Alarm::Store, &"location", detail),
            Trouble::Prune => Warning::new(Alarm::Store, &"prune", detail),
            Trouble::Verification(Some(id)) => {
                Warning::new(Alarm::Verification, &id, detail).in_project(&id.project)
            }
            Trouble::Verification(None) => Warning::new(Alarm::Verification, &"cluster", detail),
        });
    }
    all.extend(crate::rehearsals::warnings(view.cluster));
    all.extend(crate::exposure::public_databases(view.cluster));
    all.extend(crate::missing_data::warnings(view.cluster));
    all.extend(crate::crashes::warnings(view.cluster));
    all.extend(crate::stuck_jobs::warnings(view.cluster, now));
    all.extend(crate::adoptions::warnings(view.cluster));
    all.extend(crate::image_updates::warnings(view.cluster));
    all.extend(crate::standbys::warnings(view, now));
    all.extend(crate::mirrors::warnings(view));
    all.extend(crate::placement::warnings(view));
    all.extend(crate::availability::warnings(view));
    for [one, other] in view.pairs_apart() {
        let pair = format!("{one} and {other}");
        all.push(Warning::new(Alarm::Apart, &pair, format!(": {pair}; `mill doctor` says what to do")));
    }
    for node in &view.silent_runtimes {
        all.push(Warning::new(Alarm::Runtime, node, format!(": {node} gets no replicas")));
    }
    for (name, domain) in &view.cluster.domains {
        if let Some(problem) = crate::client_paths::domain_problem(view.cluster, domain) {
            all.push(Warning::new(Alarm::Domain, name, format!(": {name}: {problem}")));
        }
    }
    for (name, trouble) in
        view.cluster.receivers.iter().filter_map(|(name, it)| Some((name, it.trouble.as_ref()?)))
    {
        all.push(Warning::new(Alarm::Notification, name, format!(" to {name}: {trouble}")));
    }
    all
}

pub(crate) fn certificate_problem(problem: &CertificateProblem<'_>, now: Timestamp) -> String {
    let CertificateProblem { host, until, cause } = problem;
    let state = match until {
        None => "has none".to_owned(),
        Some(until) if now >= *until => format!("had one until {until}"),
        Some(until) => format!("has one until {until}"),
    };
    let why = match cause {
        ProblemCause::Order(None) => String::new(),
        ProblemCause::Order(Some(reason)) => format!("; the last order failed: {reason}"),
        ProblemCause::Own => "; it is a custom certificate: replace it with `mill cert add`".to_owned(),
        ProblemCause::OwnKeyKnown => {
            "; it is a custom certificate, and a removed node knows its key: replace it with `mill cert add`"
                .to_owned()
        }
    };
    format!("{host} {state}{why}")
}

/// `None` if the node needs no help.
fn describe_revert(view: &View<'_>, here: &NodeName, revert: Revert) -> Option<String> {
    let (restored, newer) = match revert {
        Revert::CatchingUp { .. } => return None,
        Revert::LeaderBehind { leader, .. } => (view.node_name(NodeId(leader)), here.clone()),
        Revert::FollowerAhead { follower } => (here.clone(), view.node_name(NodeId(follower))),
    };
    Some(format!(": {restored} lacks changes that {newer} has; run `mill recover` on {newer} to keep them"))
}

/// A warning for each project whose containers on this node wait for a file server.
fn file_server_warnings(view: &View<'_>, node: &NodeName, server: &str) -> Vec<Warning> {
    let own =
        view.cluster.node_named(node).into_iter().flat_map(|node| view.cluster.allocs_on(node.facts.id));
    let mounts = |runnable: &Runnable| runnable.container().exports().any(|it| file_server(it) == server);
    let mut waiting = BTreeMap::<&ProjectName, BTreeSet<String>>::new();
    for alloc in own.filter(|alloc| {
        alloc.is_live() && view.cluster.runnables.get(&alloc.version.hash).is_some_and(mounts)
    }) {
        waiting.entry(&alloc.workload.project).or_default().insert(alloc.workload.to_string());
    }
    let warning = |(project, names): (&ProjectName, BTreeSet<String>)| {
        let detail = format!(
            ": {server}; on {node} reads and writes are blocked in {}",
            Vec::from_iter(names).join(", ")
        );
        Warning::new(Alarm::FileServer, &format!("{server} for {project} on {node}"), detail)
            .in_project(project)
    };
    waiting.into_iter().map(warning).collect()
}
