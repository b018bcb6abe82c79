//! Converts `post_start` and `pre_stop`.

use mill_config::authoring::text;

use super::page::Line;
use super::{Converter, Workload};

impl Converter<'_> {
    pub(super) fn hooks(&mut self, workload: &mut Workload<'_>) {
        for (key, name) in [("post_start", "post-start"), ("pre_stop", "pre-stop")] {
            for hook in workload.service.items(key) {
                let mut value = |node| self.without_password(workload, name, node);
                let values = hook.items("command").iter().map(&mut value).collect();
                let mut env = Line::new("env", hook.span);
                for (name, node) in hook.entries("environment").filter(|(_, node)| node.scalar().is_some()) {
                    env.fields.push(Line::new(name, node.key).value(value(node)));
                }
                let setting = |key| Some(hook.text_at(key)).filter(|value| !value.is_empty()).map(text);
                let mut line = Line { values, ..Line::new(name, hook.span) }
                    .maybe("user", setting("user"))
                    .maybe("workdir", setting("working_dir"));
                line.fields.extend((!env.fields.is_empty()).then_some(env));
                workload.add(line);
            }
        }
    }
}
