//! Prints the table of allocs, with their phases and their use of resources.

use mill_api::Pulling;
use mill_api::allocs::Alloc;
use mill_model::{Ended, Phase};

use crate::ui::{Align, Colour, Table, Terminal, age, cores, memory};

pub(crate) fn colour(phase: Phase) -> Colour {
    match phase {
        Phase::Healthy => Colour::Green,
        Phase::Pending | Phase::Pulling | Phase::Starting | Phase::Running | Phase::Stopping => Colour::Cyan,
        Phase::Waiting | Phase::Lost => Colour::Yellow,
        Phase::Unhealthy | Phase::Failed => Colour::Red,
        Phase::Stopped | Phase::Completed => Colour::Grey,
    }
}

/// Its phase; of a pull how far it is.
fn state(alloc: &Alloc) -> String {
    match alloc.pulling.as_ref().and_then(Pulling::percent) {
        Some(percent) => format!("{} {percent}%", alloc.phase),
        None => alloc.phase.to_string(),
    }
}

pub(crate) fn render(allocs: &[Alloc], terminal: &Terminal) -> String {
    if allocs.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("ALLOC", Align::Left),
        ("SERVICE", Align::Left),
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("FOR", Align::Left),
        ("RESTARTS", Align::Right),
        ("CPU", Align::Right),
        ("MEMORY", Align::Right),
        ("PORTS", Align::Left),
        ("LAST END", Align::Left),
    ])
    .spare(&["CPU", "MEMORY", "NODE", "SERVICE"]);
    for alloc in allocs {
        let old = if alloc.old { " (old)" } else { "" };
        let ports: Vec<String> = alloc
            .ports
            .iter()
            .map(|port| format!("{} → {}", port.declared.label(), port.reached_at(alloc.address)))
            .collect();
        let since = age(alloc.since, terminal.now);
        let end = alloc.last_end.as_ref().and_then(Ended::complaint);
        table
            .row()
            .cell(format!("{}{old}", alloc.id))
            .cell(alloc.workload.to_string())
            .cell(alloc.node.to_string())
            .painted(colour(alloc.phase), state(alloc))
            .cell(since.strip_suffix(" ago").unwrap_or(&since))
            .cell(alloc.restarts.to_string())
            .cell(alloc.used.map(|used| cores(used.cpu)).unwrap_or_default())
            .cell(alloc.used.map(|used| memory(used.memory)).unwrap_or_default())
            .cell(ports.join(", "))
            .cell(end.unwrap_or_default());
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn allocs_show_their_ports_and_how_they_last_ended() {
        golden::check("allocs", &render(&fixtures::allocs(), &fixtures::terminal()));
    }

    #[test]
    fn an_alloc_that_waits_for_its_image_shows_how_much_of_it_is_there() {
        let mut alloc = fixtures::allocs().remove(0);
        alloc.phase = Phase::Pulling;
        for (bytes_total, shown) in [(0, "pulling"), (8, "pulling 25%")] {
            alloc.pulling = Some(Pulling { bytes_done: 2, bytes_total, ..Pulling::default() });
            assert_eq!(state(&alloc), shown);
        }
    }
}
