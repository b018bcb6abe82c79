//! Converts Swarm's `deploy.placement`.

use mill_config::authoring::text;

use super::page::Line;
use super::{Converter, Workload, unsupported};

impl Converter<'_> {
    pub(super) fn placement(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        for node in service.items("deploy.placement.constraints") {
            let line = Line::new("place", node.span);
            match Constraint::parse(node.text()) {
                Some(constraint) if constraint.allows_all_nodes() => {}
                Some(constraint) if let Some(rule) = constraint.to_rule(line) => workload.add(rule),
                _ => {
                    let problem = unsupported(node.span, "this constraint isn't supported")
                        .because("Mill compares `node.labels.NAME`, `node.hostname` and `node.role` with `==` and `!=`");
                    self.error(problem.hint("give the nodes a label with `mill node label`, and write `node.labels.NAME == VALUE`"));
                }
            }
        }

        for node in service.items("deploy.placement.preferences") {
            let label = node.text_at("spread");
            let label = label.strip_prefix("node.labels.").unwrap_or(label);
            workload.add(Line::new("place", node.span).field("spread", text(label)));
        }

        // Zero means no limit.
        if let Some(max) =
            service.get("deploy.placement.max_replicas_per_node").filter(|max| max.text() != "0")
        {
            workload.add(Line::new("place", max.span).field("max-per-node", max.text()));
        }
    }
}

struct Constraint<'a> {
    key: &'a str,
    is_equal: bool,
    /// Swarm ignores the case of names and roles.
    lowercase: String,
    value: &'a str,
}

impl<'a> Constraint<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let equal = text.split_once("==");
        let (key, value) = equal.or_else(|| text.split_once("!="))?;
        let value = value.trim();
        Some(Self {
            key: key.trim(),
            is_equal: equal.is_some(),
            lowercase: value.to_ascii_lowercase(),
            value,
        })
    }

    fn allows_all_nodes(&self) -> bool {
        self.key == "node.platform.os" && (self.lowercase == "linux") == self.is_equal
    }

    fn to_rule(&self, line: Line) -> Option<Line> {
        if let Some(label) = self.key.strip_prefix("node.labels.") {
            let comparison = if self.is_equal { "is" } else { "is-not" };
            return Some(line.field("label", text(label)).field(comparison, text(self.value)));
        }
        match (self.key, self.lowercase.as_str()) {
            ("node.hostname", name) => {
                Some(line.field(if self.is_equal { "node" } else { "not-node" }, text(name)))
            }
            ("node.role", role @ ("manager" | "worker")) => {
                Some(line.field("primary", format!("#{}", (role == "manager") == self.is_equal)))
            }
            _ => None,
        }
    }
}
