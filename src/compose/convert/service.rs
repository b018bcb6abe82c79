//! Converts the keys that say what runs, how often and where.

use mill_config::authoring::{duration, quote, template, text};
use mill_model::compose::DeployedProject;
use mill_model::limits::{DURATION_MAX, REPLICAS_MAX};

use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, unsupported};
use crate::tree::Node;
use crate::units;

impl<'a> Converter<'a> {
    pub(super) fn program(&mut self, workload: &mut Workload<'a>) {
        let service = workload.service;
        self.image(workload);
        let (mut entrypoint, mut command) = (service.items("entrypoint"), service.items("command"));
        // Docker takes `[""]` for an empty one too.
        if let Some(empty) =
            service.get("entrypoint").filter(|_| entrypoint.iter().all(|word| word.text().is_empty()))
        {
            (entrypoint, command) = (command, &[]);
            if entrypoint.is_empty() {
                let problem = unsupported(empty.key, "an empty `entrypoint` needs a `command`");
                self.error(
                    problem
                        .because("clearing the entrypoint also clears the image's command")
                        .hint("write the program into `command`"),
                );
            }
        }
        for (name, words) in [("entrypoint", entrypoint), ("command", command)] {
            let values = self.words(workload, words).iter().map(template).collect();
            workload.lines.extend(words.first().map(|first| Line { values, ..Line::new(name, first.span) }));
        }
    }

    pub(super) fn replicas(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        if let Some(mode) = service.get("deploy.mode").filter(|mode| mode.text() == "global-job") {
            self.error(
                unsupported(mode.span, "a job can't run on every node")
                    .because("a task runs once")
                    .hint("write `global` with `restart: on-failure`"),
            );
        }
        let replicas = service.get("deploy.replicas").or(service.get("scale"));
        if workload.is_task {
            workload.add(Line::new("timeout", service.key).value(duration(DURATION_MAX)));
            workload.lines.extend(
                replicas
                    .filter(|count| count.text() == "0")
                    .map(|count| Line::new("on-deploy", count.span).value("#false")),
            );
            if let Some(ports) = service.get("ports").filter(|_| !service.items("ports").is_empty()) {
                let problem =
                    differs(ports.key, format!("{} is a task, and publishes no ports", quote(workload.name)));
                self.warning(
                    problem
                        .because("a task runs to completion")
                        .hint("`x-mill: {task: false}` makes it a service"),
                );
            }
            return;
        }
        match service.get("deploy.mode").filter(|mode| mode.text() == "global") {
            Some(mode) => workload.add(Line::new("replicas", mode.span).text("per-node")),
            None => workload
                .lines
                .extend(replicas.map(|count| Line::new("replicas", count.span).value(count.text()))),
        }
        let signal = service.get("stop_signal").map(|signal| text(signal.text()));
        let grace = units::duration(service.text_at("stop_grace_period")).map(duration);
        let stop = service.get("stop_signal").or(service.get("stop_grace_period"));
        workload.lines.extend(
            stop.map(|node| Line::new("stop", node.span).maybe("signal", signal).maybe("grace", grace)),
        );
        workload.lines.extend(update(workload, &self.model.deployed));
        self.note_missing_lease(service);
        if passes_volumes_on(workload) {
            workload.add(Line::new("keep-image-volumes", service.key).value(TRUE));
        }
        // Docker keeps them until the container is replaced.
        workload.lines.extend(
            (!service.is_set("read_only")).then(|| Line::new("keep-writes", service.key).value(TRUE)),
        );
    }

    /// A file that asks for stop-first on a service without real data probably describes a scheduler.
    fn note_missing_lease(&mut self, service: &Node) {
        let availability = service.get("x-mill.availability").or(self.model.tree.get("x-mill.availability"));
        let order = service.get("deploy.update_config.order").filter(|order| order.text() == "stop-first");
        if let Some(order) = order
            && availability.is_some_and(|it| matches!(it.text(), "high" | "multi-zone"))
            && service.get("x-mill.disposable").is_some()
        {
            self.warning(
                differs(order.span, "this service can run twice in a network partition")
                    .because("a service with a volume holds no lease, even if the volume is disposable")
                    .hint("if it is a scheduler, replace the volume with `tmpfs`; otherwise remove `order`"),
            );
        }
    }
}

/// Returns false for a task, and for a service whose file asks that two versions run at once.
pub(super) fn passes_volumes_on(workload: &Workload<'_>) -> bool {
    !workload.is_task && !overlaps_versions(workload.service)
}

pub(super) fn overlaps_versions(service: &Node) -> bool {
    let order = service.get("x-mill.update.order").or(service.get("deploy.update_config.order"));
    order.is_some_and(|order| order.text() == "start-first")
        || !matches!(service.text_at("x-mill.update.canary"), "" | "0")
}

fn update(workload: &Workload<'_>, deployed: &DeployedProject) -> Option<Line> {
    let service = workload.service;
    // Two copies of a database mustn't write to one directory.
    let is_written = |line: &Line| {
        line.name == "devices"
            || line.name == "mount" && !line.fields.iter().any(|field| field.name == "read-only")
    };
    let implied = workload.lines.iter().any(is_written).then_some("stop-first");
    let order = service.get("deploy.update_config.order").map(Node::text).or(implied);
    let all_at_once =
        |count: &Node| if count.text() == "0" { REPLICAS_MAX.to_string() } else { count.text().to_owned() };
    let line = Line::new("update", service.get("deploy.update_config").map_or(service.key, |node| node.key));
    let mut line = line
        .maybe("parallel", service.get("deploy.update_config.parallelism").map(all_at_once))
        .maybe("order", order.map(text));
    if !deployed.lacks_update_monitor {
        let monitor = units::duration(service.text_at("deploy.update_config.monitor"));
        line = line.maybe("monitor", monitor.map(duration));
    }
    (!line.fields.is_empty()).then_some(line)
}
