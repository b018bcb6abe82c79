//! Prints the table of nodes, and their labels.

use mill_api::nodes::{Node, NodeState};

use crate::ui::{Align, Colour, Table, Terminal, age, cores, memory};

pub(crate) fn render(nodes: &[Node], terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("ROLES", Align::Left),
        ("ADDRESS", Align::Left),
        ("ALLOCS", Align::Right),
        ("CPU RESERVED", Align::Right),
        ("USED", Align::Right),
        ("MEMORY RESERVED", Align::Right),
        ("USED", Align::Right),
        ("VERSION", Align::Left),
        ("SINCE", Align::Left),
        ("LABELS", Align::Left),
    ])
    .spare(&["USED", "ROLES", "ADDRESS", "ALLOCS", "SINCE", "VERSION"]);
    for node in nodes {
        let colour = match node.state {
            NodeState::Ready => Colour::Green,
            NodeState::Joining | NodeState::Draining | NodeState::Suspect => Colour::Yellow,
            NodeState::Down => Colour::Red,
        };
        let state = if node.machine_up { "daemon down" } else { node.state.as_str() };
        let leader = if node.leader { ", leader" } else { "" };
        let (has, holds) = (&node.capacity, &node.reserved);
        table
            .row()
            .cell(node.name.to_string())
            .painted(colour, format!("{state}{leader}"))
            .cell(node.roles.to_string())
            .cell(node.advertise.to_string())
            .cell(node.allocs.to_string())
            .cell(format!("{} of {}", holds.cpu, has.cpu))
            .cell(node.used.map(|used| cores(used.cpu)).unwrap_or_default())
            .cell(format!("{} of {}", memory(holds.memory), memory(has.memory)))
            .cell(node.used.map(|used| memory(used.memory)).unwrap_or_default())
            .cell(node.version.clone())
            .cell(age(node.since, terminal.now))
            .cell(labels(node));
    }
    table.render(terminal)
}

/// `disk=ssd zone=a`, as `mill node label` takes them.
pub(crate) fn labels(node: &Node) -> String {
    let labels: Vec<String> = node.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    labels.join(" ")
}
