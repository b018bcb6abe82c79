//! Explains the state of a node: its problems, its failures, and what depends on it.

use std::fmt::Write as _;

use mill_api::events::Event;
use mill_api::nodes::{Node, NodeState};
use mill_api::status::Incident;
use mill_api::{Api, ClientError};
use mill_model::availability::Verdict;
use serde::Serialize;

use crate::ui::render::{events, incidents};
use crate::ui::{Colour, Terminal, age, printable};

/// Enough for a failure, the failover and the return.
const EVENTS_SHOWN: usize = 10;

#[derive(Serialize)]
pub(super) struct NodeExplanation {
    node: Node,
    /// The cluster's warnings that name it.
    warnings: Vec<String>,
    incidents: Vec<Incident>,
    /// The projects that its failure would stop, with only those causes.
    availability: Vec<Verdict>,
    /// Its latest events, without those of single containers.
    events: Vec<Event>,
}

/// Returns `None` if no node has this name.
pub(super) async fn explain(api: &Api, name: &str) -> Result<Option<NodeExplanation>, ClientError> {
    let mut status = api.status_of_majority().await?;
    let Some(node) = status.nodes.into_iter().find(|node| node.name.as_str() == name) else {
        return Ok(None);
    };

    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '-';
    status.warnings.retain(|warning| warning.split(is_separator).any(|word| word == name));
    status.incidents.retain(|incident| incident.node == node.name);
    for verdict in &mut status.availability {
        verdict.causes.retain(|cause| cause.nodes.contains(&node.name));
        verdict.zones = None;
    }
    status.availability.retain(|verdict| !verdict.causes.is_empty());

    let mut events = api.events(None).await?;
    events.retain(|event| event.node.as_ref() == Some(&node.name) && event.alloc.is_none());
    events.drain(..events.len().saturating_sub(EVENTS_SHOWN));
    Ok(Some(NodeExplanation {
        node,
        warnings: status.warnings,
        incidents: status.incidents,
        availability: status.availability,
        events,
    }))
}

pub(super) fn render(why: &NodeExplanation, terminal: &Terminal) -> String {
    let node = &why.node;
    let mut text =
        format!("{}: {}{}\n", node.name, node.state.as_str(), if node.leader { ", leader" } else { "" });
    if let Some((problem, hint)) = problem(node) {
        let since = if node.state == NodeState::Down {
            format!(" ({})", age(node.since, terminal.now))
        } else {
            String::new()
        };
        let _ = writeln!(text, "{}{since}", terminal.paint(Colour::Red, problem));
        let _ = writeln!(text, "  {} {hint}", terminal.paint(Colour::Cyan, "hint:"));
    } else if why.warnings.is_empty() {
        text.push_str("no problems found\n");
    }
    for warning in &why.warnings {
        let _ = writeln!(text, "{} {}", terminal.paint(Colour::Yellow, "warning:"), printable(warning));
    }
    text += &incidents::render(&why.incidents, terminal);

    for verdict in &why.availability {
        for cause in &verdict.causes {
            let label = terminal.paint(Colour::Grey, "if it fails:");
            let _ = writeln!(text, "{label} {}: {}", verdict.project, printable(&cause.reason));
        }
    }
    if !why.events.is_empty() {
        text.push('\n');
    }
    for event in &why.events {
        let _ = writeln!(text, "{}", events::render(event, terminal));
    }
    text
}

fn problem(node: &Node) -> Option<(&'static str, String)> {
    let name = &node.name;
    Some(match node.state {
        NodeState::Ready => return None,
        NodeState::Down if node.machine_up => (
            "its daemon is down, and its containers still run",
            "run `systemctl status mill` on it".to_owned(),
        ),
        NodeState::Down => (
            "neither its daemon nor its data plane answers",
            format!("check its power and its network; if it is permanently gone, run `mill remove {name}`"),
        ),
        NodeState::Suspect => {
            ("it has stopped answering", "`mill mesh` shows the connections between the nodes".to_owned())
        }
        NodeState::Draining => ("it is drained, and gets no work", format!("`mill resume {name}` ends that")),
        NodeState::Joining => {
            ("it was admitted, but hasn't finished joining", "run `mill doctor` on it".to_owned())
        }
    })
}
