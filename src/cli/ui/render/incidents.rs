//! Prints the failures of nodes, one in each line.

use std::fmt::Write as _;

use mill_api::status::Incident;

use crate::ui::{Colour, Terminal, age};

/// A node that keeps failing mustn't fill the page.
const INCIDENTS_SHOWN: usize = 3;

pub(crate) fn render(incidents: &[Incident], terminal: &Terminal) -> String {
    let label = terminal.paint(Colour::Yellow, "incident:");
    let mut text = String::new();
    for incident in incidents.iter().take(INCIDENTS_SHOWN) {
        let _ = writeln!(text, "{label} {}, {}", age(incident.began_at, terminal.now), incident.summary);
    }
    if incidents.len() > INCIDENTS_SHOWN {
        let _ = writeln!(
            text,
            "{label} {} more in the last week; see `mill events`",
            incidents.len() - INCIDENTS_SHOWN
        );
    }
    text
}
