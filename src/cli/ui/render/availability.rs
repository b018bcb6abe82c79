//! Prints the effect of the failure of a node or a zone on projects.

use std::fmt::Write as _;

use mill_model::availability::{FailureOutcome, Verdict};

use crate::ui::{Colour, Terminal, escape};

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
    for (project, zones) in verdicts.iter().filter_map(|it| Some((&it.project, it.zones.as_ref()?))) {
        // Most projects in a cluster with zones don't care, so only a requirement is worth a line here.
        if zones.required {
            let more = if zones.causes.is_empty() { "" } else { "; see `mill status --availability`" };
            let _ = writeln!(text, "{label} {}{more}", escape::line(&zones.summary(project)));
        }
    }
    text
}

/// Returns the outcome, and each cause with its remedy.
pub(crate) fn in_full(verdict: &Verdict, terminal: &Terminal) -> String {
    let mut text = headline(verdict.outcome, &verdict.summary(), terminal);
    for cause in &verdict.causes {
        let nodes: Vec<&str> = cause.nodes.iter().map(|node| node.as_str()).collect();
        text += &cause_lines(&nodes, &cause.reason, &cause.remedy, terminal);
    }
    for unknown in &verdict.unknown {
        let _ = writeln!(text, "  unknown: {}", escape::line(unknown));
    }

    let Some(zones) = &verdict.zones else { return text };
    text += &headline(zones.outcome, &zones.summary(&verdict.project), terminal);
    for cause in &zones.causes {
        let zones: Vec<&str> = cause.zones.iter().map(|zone| zone.as_str()).collect();
        text += &cause_lines(&zones, &cause.reason, &cause.remedy, terminal);
    }
    text
}

fn headline(outcome: FailureOutcome, summary: &str, terminal: &Terminal) -> String {
    let colour = if outcome == FailureOutcome::Survives { Colour::Green } else { Colour::Yellow };
    format!("{}\n", terminal.paint(colour, &escape::line(summary)))
}

fn cause_lines(places: &[&str], reason: &str, remedy: &str, terminal: &Terminal) -> String {
    let place = if places.is_empty() { String::new() } else { format!("{}: ", places.join(", ")) };
    let remedy = escape::line(remedy);
    let remedy = terminal.paint(Colour::Grey, &remedy);
    format!("  {}{}\n    {remedy}\n", escape::line(&place), escape::line(reason))
}
