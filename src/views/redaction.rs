//! Hides the values of environment variables from viewers.
//!
//! # Why
//! Neither a name nor a value tells whether it is a credential. The URL of a webhook is one.

use mill_api::deploys::DeployDiff;
use mill_model::ContainerSpec;
use mill_model::template::Part;

const HIDDEN: &str = "(hidden)";

pub fn hide_variables(container: &mut ContainerSpec) {
    for part in container.env.iter_mut().flat_map(|variable| &mut variable.value.parts) {
        if let Part::Text(text) = part {
            HIDDEN.clone_into(text);
        }
    }
    let hooks = container.options.post_start.iter_mut().chain(&mut container.options.pre_stop);
    hooks.flat_map(|hook| hook.env.values_mut()).for_each(|value| HIDDEN.clone_into(value));
}

pub fn hide_changed_variables(diff: &mut DeployDiff) {
    for change in diff.changes.iter_mut().flat_map(|service| &mut service.fields) {
        if matches!(change.field.split(' ').next(), Some("env" | "post-start" | "pre-stop")) {
            change.from.iter_mut().chain(&mut change.to).for_each(|value| HIDDEN.clone_into(value));
        }
    }
}
