//! Makes an environment's services wait for its `clean-task`, and keeps that task out of the other environments.
//!
//! # Why
//! The task is a dependency in every deploy, not a step of the one that copies the data. So the copy isn't served after a failure
//! or an interruption either.

use std::collections::BTreeSet;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, quote};

use crate::Model;
use crate::model::dependencies;
use crate::tree::{Map, Node, Value};

impl Model {
    pub(crate) fn apply_clean_task(&mut self) {
        let own = self.environment().and_then(|environment| environment.clean_task.clone());
        let Some(all) = self.tree.child_mut("services") else { return };
        let at = all.key;
        let Some(services) = all.map_mut() else { return };
        services
            .retain(|name, _| own.as_ref() == Some(name) || !self.environments.clean_tasks.contains(name));

        let Some(name) = own else { return };
        let Some(task) = services.get_mut(&name) else {
            let problem = RawDiagnostic::new(
                Code::UndefinedName,
                at,
                format!("`clean-task` names {}, which isn't a service", quote(&name)),
            );
            return self
                .report
                .error(problem.hint("define it in the Compose file, or in the environment's `files`"));
        };
        task.remove("profiles");
        let mut condition = task.with(Value::Map(Map::new()));
        condition.insert("condition", task.with_text("service_completed_successfully"));

        let earlier = needed_by(services, &name);
        for (_, service) in services.iter_mut().filter(|(other, _)| !earlier.contains(*other)) {
            let mut needs = service
                .remove("depends_on")
                .filter(|needs| needs.map().is_some())
                .unwrap_or_else(|| service.with(Value::Map(Map::new())));
            needs.insert(&name, condition.clone());
            service.insert("depends_on", needs);
        }
    }
}

/// Returns a service with its direct and indirect dependencies.
fn needed_by(services: &Map, name: &str) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    let mut open = vec![name];
    while let Some(name) = open.pop() {
        if needed.insert(name.to_owned()) {
            let service: Option<&Node> = services.get(name);
            open.extend(service.into_iter().flat_map(dependencies).map(|(other, _)| other));
        }
    }
    needed
}
