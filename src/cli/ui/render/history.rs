//! Lists the deploys of a project, and shows their differences.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use mill_api::deploys::{Action, DeployDiff, DeployState, DiffKind};
use mill_api::projects::{HistoryEntry, ProjectDeploy};
use mill_model::text::{cut, short_id};
use mill_model::{Digest, ImageRef};

use super::plan::write_field;
use crate::ui::{Align, Colour, Table, Terminal, age, duration, image, printable};

/// Characters of a commit's subject in the table. `--diff` shows all of it.
const MESSAGE_CHARS_MAX: usize = 40;

pub(crate) fn render_diff(diff: &DeployDiff, terminal: &Terminal) -> String {
    let ProjectDeploy { project, entry } = &diff.deploy;
    let by = entry.by.as_ref().map(|name| format!(" by {}", printable(name))).unwrap_or_default();
    let state = terminal.paint(colour(entry.state), entry.state.as_str());
    let when = age(entry.started_at, terminal.now);
    let mut text = format!("{project} #{}: {}{by}, {when}, {state}\n", entry.id, describe(&entry.action));
    if let Some(reason) = &entry.reason {
        let _ = writeln!(text, "reason   {}", printable(reason));
    }
    if let Some(commit) = &entry.commit {
        let previous = diff.previous_commit.as_ref().filter(|previous| *previous != commit);
        let previous = previous.map(|previous| format!(" (before: {previous})")).unwrap_or_default();
        for (name, value) in [
            ("commit", &format!("{commit}{previous}")),
            ("author", &commit.author),
            ("message", &commit.message),
        ] {
            let _ = writeln!(text, "{name:9}{}", printable(value));
        }
    }
    for (volume, backup) in &entry.backups {
        let _ = writeln!(text, "backup   {} of {project}/{volume}", printable(short_id(backup)));
    }
    for change in &diff.changes {
        let (mark, colour) = match change.kind {
            DiffKind::Added => ("+", Colour::Green),
            DiffKind::Changed => ("~", Colour::Yellow),
            DiffKind::Removed => ("-", Colour::Red),
        };
        let _ = writeln!(text, "  {}", terminal.paint(colour, &format!("{mark} {}", change.name)));
        change.fields.iter().for_each(|field| write_field(&mut text, field, terminal));
    }
    if diff.changes.is_empty() {
        text.push_str("  the config is unchanged\n");
    }
    text
}

fn describe(action: &Action) -> String {
    if let Some((action, services)) = action.run_state() {
        let names: Vec<&str> = services.iter().map(|name| name.as_str()).collect();
        return format!("{} {}", action.as_str(), names.join(", "));
    }
    match action {
        Action::Deploy => "deploy".to_owned(),
        Action::Rollback { to } => format!("rollback to #{to}"),
        Action::Scale { service, replicas, .. } => format!("scale {service} to {replicas}"),
        Action::Restart { service, .. } => format!("restart {service}"),
        Action::Undeploy => "undeploy".to_owned(),
        Action::Roll { secret } => format!("roll {secret}"),
    }
}

pub(crate) fn colour(state: DeployState) -> Colour {
    match state {
        DeployState::Succeeded => Colour::Green,
        DeployState::Failed => Colour::Red,
        DeployState::RollingBack => Colour::Yellow,
        DeployState::Queued | DeployState::Running => Colour::Cyan,
        DeployState::Cancelled | DeployState::Replaced => Colour::Grey,
    }
}

pub(crate) fn render(history: &[HistoryEntry], terminal: &Terminal) -> String {
    table(history.iter().map(|entry| ("", entry)), terminal)
}

/// Renders deploys with the names of their projects.
pub(crate) fn table<'a>(
    history: impl Iterator<Item = (&'a str, &'a HistoryEntry)> + Clone,
    terminal: &Terminal,
) -> String {
    let mut table = Table::new([
        ("DEPLOY", Align::Right),
        ("PROJECT", Align::Left),
        ("WHAT", Align::Left),
        ("STATE", Align::Left),
        ("WHEN", Align::Left),
        ("TOOK", Align::Right),
        ("BY", Align::Left),
        ("COMMIT", Align::Left),
        ("AUTHOR", Align::Left),
        ("MESSAGE", Align::Left),
        ("IMAGES", Align::Left),
        ("BACKUPS", Align::Left),
        ("REASON", Align::Left),
    ])
    .spare(&["BY", "TOOK", "IMAGES", "AUTHOR"]);
    let names = ImageNames::of(history.clone().flat_map(|(_, entry)| entry.images.values()));
    for (project, entry) in history {
        let commit = entry.commit.as_ref();
        let current = if entry.current { " (current)" } else { "" };
        let images: Vec<String> = entry.images.values().map(|image| names.name(image)).collect();
        let backups: Vec<String> =
            entry.backups.iter().map(|(volume, id)| format!("{volume}={}", short_id(id))).collect();
        table
            .row()
            .cell(format!("#{}", entry.id))
            .cell(project)
            .cell(describe(&entry.action))
            .painted(colour(entry.state), format!("{}{current}", entry.state.as_str()))
            .cell(age(entry.started_at, terminal.now))
            .cell(entry.took_ms.map(|ms| duration(Duration::from_millis(ms))).unwrap_or_default())
            .cell(entry.by.clone().unwrap_or_default())
            .cell(commit.map(ToString::to_string).unwrap_or_default())
            .cell(commit.map(|commit| commit.author.as_str()).unwrap_or_default())
            .cell(commit.map(|commit| cut(commit.message.clone(), MESSAGE_CHARS_MAX)).unwrap_or_default())
            .cell(images.join(", "))
            .cell(backups.join(", "))
            .cell(entry.reason.clone().unwrap_or_default());
    }
    table.render(terminal)
}

/// Names images so that different ones look different. A build outside Git, or `latest`, reuses its tag.
struct ImageNames<'a> {
    digests: BTreeMap<String, BTreeSet<&'a Digest>>,
}

impl<'a> ImageNames<'a> {
    fn of(images: impl Iterator<Item = &'a ImageRef>) -> Self {
        let mut digests = BTreeMap::<_, BTreeSet<_>>::new();
        for used in images {
            digests.entry(image(used)).or_default().extend(&used.digest);
        }
        Self { digests }
    }

    fn name(&self, used: &ImageRef) -> String {
        let name = image(used);
        let is_reused = self.digests.get(&name).is_some_and(|digests| digests.len() > 1);
        match &used.digest {
            Some(digest) if is_reused => format!("{name}@{}", short_id(digest.hex())),
            _ => name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn history_says_what_each_deploy_was_and_became() {
        golden::check("history", &render(&fixtures::history(), &fixtures::terminal()));
    }

    #[test]
    fn images_with_the_same_tag_are_told_apart_by_their_digests() {
        let pinned = |name: &str, digit: &str| -> ImageRef {
            format!("{name}@sha256:{}", digit.repeat(64)).parse().unwrap()
        };
        let images =
            [pinned("web:dev", "a"), pinned("web:dev", "b"), pinned("db:16", "c"), pinned("db:16", "c")];

        let names = ImageNames::of(images.iter());

        let shown = images.each_ref().map(|image| names.name(image));
        assert_eq!(shown, ["web:dev@aaaaaaaa", "web:dev@bbbbbbbb", "db:16", "db:16"]);
    }
}
