//! Makes a task of each `pre_start` hook.
//!
//! A hook is a container that must succeed before its service starts, which is what a task in `depends_on` is.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote};

use crate::Model;
use crate::merge::merge;
use crate::tree::{Map, Node, Value};

/// Stands between the service's name and the hook's number in the name of the task.
const INFIX: &str = "-pre-start-";

/// The keys that a hook has from its service.
const INHERITED: [&str; 13] = [
    "configs",
    "depends_on",
    "env_file",
    "environment",
    "image",
    "network_mode",
    "networks",
    "platform",
    "profiles",
    "pull_policy",
    "secrets",
    "volumes",
    "volumes_from",
];

/// Returns the service whose `pre_start` hook has this name.
pub fn hook_owner(name: &str) -> Option<&str> {
    let (owner, number) = name.rsplit_once(INFIX)?;
    number.parse::<u32>().is_ok().then_some(owner)
}

impl Model {
    pub(crate) fn add_pre_start_tasks(&mut self) {
        let Some(services) = self.tree.child_mut("services").and_then(Node::map_mut) else { return };
        let mut tasks = Map::new();
        for (name, service) in services.iter_mut() {
            let is_anonymous =
                |mount: &&Node| mount.text_at("type") == "volume" && mount.get("source").is_none();
            if let Some((hook, mount)) =
                service.items("pre_start").first().zip(service.items("volumes").iter().find(is_anonymous))
            {
                let problem = RawDiagnostic::new(
                    Code::ComposeUnsupported,
                    mount.span,
                    "`pre_start` can't use an anonymous volume",
                );
                self.report.error(problem.see(hook.span, "the hook").hint("give the volume a name"));
            }
            for (index, hook) in service.items("pre_start").to_vec().into_iter().enumerate() {
                if self.report.spend(service.measure().0, hook.span).is_err() {
                    return;
                }
                let task_name = format!("{name}{INFIX}{}", index + 1);
                let mut needs = service.get("depends_on").cloned().unwrap_or_else(|| hook.with_fields(&[]));
                needs.insert(
                    &task_name,
                    hook.with_fields(&[("condition", "service_completed_successfully"), ("restart", "true")]),
                );
                tasks.insert(task_name, task(service, hook));
                service.insert("depends_on", needs);
            }
        }

        for (name, task) in tasks {
            if let Some(other) = services.insert(name.clone(), task) {
                let problem = RawDiagnostic::new(
                    Code::DuplicateName,
                    other.key,
                    format!("{} is the name of a `pre_start` hook", quote(&name)),
                );
                self.report.error(problem.hint("rename the service"));
            }
        }
    }
}

fn task(service: &Node, mut hook: Node) -> Node {
    let part = |parent: Option<&Node>, keys: &[&str]| {
        let values = keys.iter().filter_map(|key| Some(((*key).to_owned(), parent?.child(key)?.clone())));
        hook.with(Value::Map(values.collect()))
    };
    let mut task = part(Some(service), &INHERITED);
    task.insert("deploy", part(service.get("deploy"), &["placement"]));
    task.insert("x-mill", part(service.get("x-mill"), &["docker-socket", "network", "node", "place"]));
    for network in task.child_mut("networks").into_iter().flat_map(Node::children_mut) {
        network.remove("aliases");
    }

    if hook.get("image").is_some() {
        task.remove("pull_policy");
    }
    hook.remove("per_replica");
    merge(&mut task, hook, "services");
    task
}
