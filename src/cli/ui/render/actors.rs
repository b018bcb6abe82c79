//! Draws the trees of actors.

use mill_api::actors::{Actor, ActorStatus, Actors};

use crate::ui::{Align, Colour, Table, Terminal, age, micros};

pub(crate) fn render(actors: &Actors, observed: bool, terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("ACTOR", Align::Left),
        ("STATE", Align::Left),
        ("WAITING", Align::Right),
        ("RATE", Align::Right),
        ("P99", Align::Right),
        ("RESTARTS", Align::Right),
        ("ACTIVITY", Align::Left),
        ("LAST ERROR", Align::Left),
        ("OBSERVED", Align::Left),
    ]);
    for root in std::iter::once(&actors.daemon).chain(&actors.plane) {
        write_actor(&mut table, root, &Branch::default(), observed, terminal);
    }
    let mut text = table.render(terminal);
    if let Some(problem) = &actors.plane_problem {
        text.push_str(&terminal.paint(Colour::Red, &format!("plane: {problem}")));
        text.push('\n');
    }
    text
}

/// Position of a line in the tree: the prefix of its own name, and that of its children's names.
#[derive(Default)]
struct Branch {
    own: String,
    below: String,
}

fn write_actor(table: &mut Table, actor: &Actor, branch: &Branch, observed: bool, terminal: &Terminal) {
    let name = match branch.own.is_empty() {
        true => actor.path.as_str(),
        false => actor.path.rsplit('/').next().unwrap_or(&actor.path),
    };
    let (colour, state) = state(actor);
    let error =
        actor.last_error.as_ref().map(|error| format!("{} ({})", error.text, age(error.at, terminal.now)));
    let told = match observed && !actor.observed.is_null() {
        true => actor.observed.to_string(),
        false => String::new(),
    };
    table
        .row()
        .cell(format!("{}{name}", branch.own))
        .painted(colour, state)
        .cell(actor.mailbox_depth.to_string())
        .cell(format!("{:.1}/s", actor.rate))
        .cell(if actor.handled == 0 { "-".to_owned() } else { micros(actor.p99_us) })
        .cell(actor.restarts.to_string())
        .cell(actor.observed["summary"].as_str().unwrap_or_default())
        .cell(error.unwrap_or_default())
        .cell(told);
    let last = actor.children.len().saturating_sub(1);
    for (index, child) in actor.children.iter().enumerate() {
        let (own, below) = if index == last { ("└── ", "    ") } else { ("├── ", "│   ") };
        let branch =
            Branch { own: format!("{}{own}", branch.below), below: format!("{}{below}", branch.below) };
        write_actor(table, child, &branch, observed, terminal);
    }
}

fn state(actor: &Actor) -> (Colour, String) {
    if let Some(busy) = &actor.busy_with {
        return (
            Colour::Yellow,
            format!("busy with {} for {}", busy.message, micros(busy.for_ms.saturating_mul(1000))),
        );
    }
    let colour = match actor.status {
        ActorStatus::Running => Colour::Green,
        ActorStatus::Starting => Colour::Cyan,
        ActorStatus::Restarting => Colour::Red,
        ActorStatus::Stopping | ActorStatus::Stopped => Colour::Grey,
    };
    (colour, actor.status.as_str().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn both_trees_are_drawn() {
        golden::check("actors", &render(&fixtures::actors(), false, &fixtures::terminal()));
        golden::check("actors_observed", &render(&fixtures::actors(), true, &fixtures::terminal()));
    }

    #[test]
    fn a_plane_that_does_not_answer_is_no_reason_to_show_nothing() {
        let mut actors = fixtures::actors();
        actors.plane = None;
        actors.plane_problem = Some("no answer within 1s".into());
        let text = render(&actors, false, &fixtures::terminal());
        assert!(text.contains("daemon") && text.ends_with("plane: no answer within 1s\n"), "{text}");
    }
}
