//! Prints the effect of a node's failure on projects.

use std::fmt::Write as _;

use mill_model::availability::{FailureOutcome, Verdict};

use crate::escape;
use crate::ui::{Colour, Terminal};

/// Returns one line for the projects that survive, and one for each of the others.
pub(crate) fn in_short(verdicts: &[Verdict], terminal: &Terminal) -> String {
    let label = terminal.paint(Colour::Grey, "availability:");
    let mut text = String::new();
    let (sure, others): (Vec<&Verdict>, Vec<&Verdict>) =
        verdicts.iter().partition(|it| it.causes.is_empty() && it.unknown.is_empty());
    match sure.as_slice() {
        [] => {}
        [only] => _ = writeln!(text, "{label} {}", only.summary()),
        all => {
            let names: Vec<&str> = all.iter().map(|verdict| verdict.project.as_str()).collect();
            let _ = writeln!(text, "{label} {} survive the failure of any one node", names.join(", "));
        }
    }
    for verdict in others {
        let _ = writeln!(text, "{label} {}; see `mill status --availability`", verdict.summary());
    }
    text
}

/// Returns the outcome, and each cause with its remedy.
pub(crate) fn in_full(verdict: &Verdict, terminal: &Terminal) -> String {
    let colour = if verdict.outcome == FailureOutcome::Survives { Colour::Green } else { Colour::Yellow };
    let mut text = format!("{}\n", terminal.paint(colour, &verdict.summary()));
    for cause in &verdict.causes {
        let nodes: Vec<&str> = cause.nodes.iter().map(|node| node.as_str()).collect();
        let place = if nodes.is_empty() { String::new() } else { format!("{}: ", nodes.join(", ")) };
        let remedy = escape::line(&cause.remedy);
        let _ = writeln!(
            text,
            "  {place}{}\n    {}",
            escape::line(&cause.reason),
            terminal.paint(Colour::Grey, &remedy)
        );
    }
    for unknown in &verdict.unknown {
        let _ = writeln!(text, "  unknown: {}", escape::line(unknown));
    }
    text
}
