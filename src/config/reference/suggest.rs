//! Suggests the field that a user may have meant.

use super::{FILE, Field, SERVICE, TASK};
use crate::raw_diagnostic::nearest;

/// Fields as other tools call them, and as Mill does.
const FOREIGN: &[(&str, &str)] = &[
    ("args", "command"),
    ("cap_add", "cap-add"),
    ("cmd", "command"),
    ("count", "replicas"),
    ("disk-size", "disk"),
    ("domain", "route"),
    ("environment", "env"),
    ("expose", "port"),
    ("gpus", "device"),
    ("group-add", "groups"),
    ("healthcheck", "health"),
    ("host", "route"),
    ("instances", "replicas"),
    ("job", "task"),
    ("labels", "place"),
    ("mem", "memory"),
    ("mem-limit", "memory"),
    ("mounts", "mount"),
    ("no-new-privs", "no-new-privileges"),
    ("ports", "port"),
    ("ram", "memory"),
    ("restart-policy", "restart"),
    ("scale", "replicas"),
    ("secrets", "secret"),
    ("services", "service"),
    ("stop-grace-period", "stop"),
    ("stop-signal", "stop"),
    ("storage", "disk"),
    ("test", "exec"),
    ("volumes", "volume"),
    ("working-dir", "workdir"),
];

/// Suggests a fix for a name that isn't among `known`.
pub(crate) fn suggest(name: &str, known: &'static [Field]) -> Option<String> {
    if let Some(word) = name.strip_suffix(':').filter(|word| known.iter().any(|field| field.name == *word)) {
        return Some(format!("write `{word}` without the colon"));
    }
    let written = name.to_lowercase().replace('_', "-");
    let foreign = FOREIGN.iter().find(|(theirs, _)| *theirs == written).map(|(_, ours)| *ours);
    let meant = foreign.filter(|ours| known.iter().any(|field| field.name == *ours));
    if let Some(meant) = meant.or_else(|| nearest(name, known.iter().map(|field| field.name))) {
        return Some(format!("did you mean `{meant}`?"));
    }
    if FILE.iter().any(|field| field.name == written) {
        return Some(format!("`{written}` is a top-level field: is a `}}` missing above?"));
    }
    let homes = homes_of(&written);
    if homes.is_empty() {
        return None;
    }
    Some(format!("`{written}` belongs in {}", homes.join(" or ")))
}

/// Returns the places in which a field is allowed: "a service", "`health`".
fn homes_of(name: &str) -> Vec<String> {
    let has = |fields: &[Field]| fields.iter().any(|field| field.name == name);
    let mut homes = Vec::new();
    for (fields, home) in [(SERVICE, "a service"), (TASK, "a task")] {
        if has(fields) {
            homes.push(home.to_owned());
        }
    }
    let inner = SERVICE
        .iter()
        .chain(TASK.iter().filter(|field| !SERVICE.contains(field)))
        .filter(|field| has(field.fields));
    homes.extend(inner.map(|field| format!("`{}`", field.name)));
    homes
}
