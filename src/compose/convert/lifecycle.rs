//! Converts `restart` and `depends_on`, and decides between a service and a task.

use std::collections::BTreeSet;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote, text};
use mill_model::spec::Lifecycle;

use super::page::{Line, TRUE};
use super::{Converter, Workload, names};
use crate::Model;
use crate::model::dependencies;
use crate::normalize::flag;
use crate::tree::Node;

/// Treatment of a program that has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    Unsaid,
    Never,
    OnFailure,
    Always,
}

/// Returns a service's lifecycle: its own, else that of the project, else the one that it is deployed with.
pub(super) fn of(model: &Model, name: &str, service: &Node) -> Lifecycle {
    let deployed = || model.deployed.default_lifecycle(names::of(name).parse().ok().as_ref());
    named(service).or_else(|| named(&model.tree)).unwrap_or_else(deployed)
}

/// Returns true if services have the strict lifecycle only because they were deployed with it.
pub(super) fn keeps_strict(model: &Model) -> bool {
    let is_kept = |(name, service): (&str, &Node)| {
        named(service).is_none() && of(model, name, service) == Lifecycle::Strict
    };
    named(&model.tree).is_none()
        && !model.deployed.lacks_private_mode
        && model.services().into_iter().any(is_kept)
}

fn named(node: &Node) -> Option<Lifecycle> {
    let found = Lifecycle::WORDS.into_iter().find(|(word, _)| *word == node.text_at("x-mill.lifecycle"));
    found.map(|(_, lifecycle)| lifecycle)
}

pub(super) fn is_task(model: &Model, name: &str, service: &Node) -> bool {
    let is_awaited = |(_, other): (&str, &Node)| {
        let wait = other.get("depends_on").and_then(|all| all.child(name));
        wait.is_some_and(|wait| wait.text_at("condition") == "service_completed_successfully")
    };
    flag(service.text_at("x-mill.task")).unwrap_or_else(|| {
        let is_one_off = of(model, name, service) == Lifecycle::Strict
            && restart(service) == Some(Restart::Never)
            && !is_server(service)
            && service.get("x-mill.route").is_none();
        let is_job =
            service.text_at("deploy.mode").ends_with("-job") || service.get("x-mill.schedule").is_some();
        is_one_off || is_job || model.all_services().any(is_awaited)
    })
}

impl Converter<'_> {
    pub(super) fn check_project_lifecycle(&mut self) {
        let tree = &self.model.tree;
        if let Some(node) = tree.get("x-mill.lifecycle").filter(|_| named(tree).is_none()) {
            let message = format!("`lifecycle` can't be {}", quote(node.text()));
            self.error(
                RawDiagnostic::new(Code::BadChoice, node.span, message).hint("write `docker` or `strict`"),
            );
        }
    }

    pub(super) fn lifecycle(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        if workload.follows_docker() {
            workload.add(Line::new("lifecycle", service.key).text(Lifecycle::Docker.word()));
        }
        self.dependencies(workload);
        match (restart(service), restart_node(service)) {
            (None, Some(node)) => {
                let message = format!("{} isn't a valid restart policy", quote(node.text()));
                let problem = RawDiagnostic::new(Code::BadValue, node.span, message);
                self.error(problem.hint("write `\"no\"`, `always`, `unless-stopped` or `on-failure`"));
            }
            (Some(Restart::Unsaid), _) if self.never_restarts_by_default(workload) => {
                restart_policy(workload, Restart::Never);
            }
            (Some(restart), _) if !workload.is_task => restart_policy(workload, restart),
            _ => {}
        }
    }

    fn never_restarts_by_default(&self, workload: &Workload<'_>) -> bool {
        // `restart_policy` without a condition asks for restarts too.
        let asks = ["deploy.restart_policy", "x-mill.restart", "x-mill.max-restarts"]
            .iter()
            .any(|key| workload.service.get(key).is_some());
        !asks
            && !workload.is_task
            && workload.follows_docker()
            && self.model.defaults(workload.name).is_none_or(|it| it.never_restarts)
    }

    fn dependencies(&self, workload: &mut Workload<'_>) {
        let mut known = BTreeSet::new();
        for (name, node) in dependencies(workload.service) {
            let other = self.model.tree.get("services").and_then(|all| all.child(name));
            let Some(other) = other.filter(|_| known.insert(name)) else { continue };
            let awaits_start = workload.follows_docker()
                && matches!(node.text_at("condition"), "" | "service_started")
                && !is_task(self.model, name, other);
            let line = Line::new("depends-on", node.key).text(&names::of(name));
            let mut line = line.maybe("until", awaits_start.then(|| text("started")));
            if !self.model.deployed.lacks_run_actions {
                line = line
                    .maybe("required", (node.text_at("required") == "false").then_some("#false"))
                    .maybe("restart", node.is_set("restart").then_some(TRUE));
            }
            workload.add(line);
        }
    }
}

fn restart_policy(workload: &mut Workload<'_>, restart: Restart) {
    let service = workload.service;
    let may_end = restart != Restart::Always && (restart != Restart::Unsaid || !is_server(service));
    workload.lines.extend(may_end.then(|| Line::new("restart", service.key).text("on-failure")));
    if !workload.follows_docker() {
        return;
    }

    let node = restart_node(service).unwrap_or(service);
    let written = node.text().split_once(':').map(|(_, count)| count);
    let attempts = written.unwrap_or_else(|| service.text_at("deploy.restart_policy.max_attempts"));
    let most = match restart {
        Restart::Never => Some(0),
        // For Docker, 0 means no limit.
        Restart::OnFailure => attempts.parse::<u32>().ok().filter(|count| *count > 0),
        Restart::Unsaid | Restart::Always => None,
    };
    workload.lines.extend(most.map(|most| Line::new("max-restarts", node.span).value(most.to_string())));
}

fn restart_node(service: &Node) -> Option<&Node> {
    service.get("deploy.restart_policy.condition").or(service.get("restart"))
}

/// `None` for a word that Compose doesn't have.
fn restart(service: &Node) -> Option<Restart> {
    Some(match restart_node(service).and_then(|node| node.text().split(':').next()).unwrap_or_default() {
        "" => Restart::Unsaid,
        "no" | "none" | "false" => Restart::Never,
        "on-failure" => Restart::OnFailure,
        "always" | "any" | "unless-stopped" => Restart::Always,
        _ => return None,
    })
}

fn is_server(service: &Node) -> bool {
    let is_checked = service.items("healthcheck.test").first().is_some_and(|kind| kind.text() != "NONE")
        && !service.is_set("healthcheck.disable");
    is_checked || !service.items("ports").is_empty() || !service.items("expose").is_empty()
}
