//! Prints the reasons for the state of an object.

use std::fmt::Write as _;

use mill_api::allocs::WorkloadKind;
use mill_api::why::{Reason, RefusedCalls, Why};

use super::{allocs, incidents, services};
use crate::ui::{Colour, Terminal, age, count, duration, printable};

pub(crate) fn render(why: &Why, terminal: &Terminal) -> String {
    let service = &why.service;
    let state = terminal.paint(services::colour(service.state), service.state.as_str());
    let mut text = match service.kind {
        WorkloadKind::Service => {
            format!("{}: {state}, {} of {} healthy\n", service.workload, service.healthy, service.wanted)
        }
        WorkloadKind::Task => format!("{}: {state}\n", service.workload),
    };
    if why.reasons.is_empty() {
        text.push_str("no problems found\n");
    }
    text += &incidents::render(&why.incidents, terminal);
    for reason in &why.reasons {
        text.push('\n');
        write_reason(&mut text, reason, terminal);
    }
    for calls in &why.refused {
        text.push('\n');
        write_refused(&mut text, calls, terminal);
    }
    let allocs = allocs::render(&why.allocs, terminal);
    if !allocs.is_empty() {
        let _ = write!(text, "\n{allocs}");
    }
    text
}

fn write_reason(text: &mut String, reason: &Reason, terminal: &Terminal) {
    let unnamed = reason.alloc.as_ref().filter(|alloc| !reason.what.contains(alloc.as_str()));
    let alloc = unnamed.map(|alloc| format!("{alloc}: ")).unwrap_or_default();
    let since = reason.since.map(|at| format!(" ({})", age(at, terminal.now))).unwrap_or_default();
    let what = format!("{alloc}{}", printable(&reason.what));
    let _ = writeln!(text, "{}{since}", terminal.paint(Colour::Red, &what));
    for node in &reason.nodes {
        let _ = writeln!(text, "  {}: {}", node.node, node.reason);
    }
    for line in &reason.log_tail {
        let _ = writeln!(text, "  {} {}", terminal.paint(Colour::Grey, "|"), printable(line));
    }
    if let Some(at) = reason.next_try {
        let _ = writeln!(text, "  tried again in {}", duration(at.since(terminal.now)));
    }
    if let Some(hint) = &reason.hint {
        let _ = writeln!(text, "  {} {hint}", terminal.paint(Colour::Cyan, "hint:"));
    }
}

fn write_refused(text: &mut String, calls: &RefusedCalls, terminal: &Terminal) {
    let from = calls.from.as_ref().map_or_else(
        || "a container of another project, or one that is gone".to_owned(),
        ToString::to_string,
    );
    let to = calls.to.as_ref().map_or_else(|| "a service of another project".to_owned(), ToString::to_string);
    let attempts = count(usize::try_from(calls.attempts).unwrap_or(usize::MAX), "attempt");
    let what = format!("{to} doesn't allow {from}: {attempts} refused");
    let _ = writeln!(text, "{} (last {})", terminal.paint(Colour::Red, &what), age(calls.last, terminal.now));
    if let Some((from, to)) = calls.from.as_ref().zip(calls.to.as_ref()) {
        let hint =
            format!("if {from} is meant to connect, add it to `allow` of {to}, along with all other clients");
        let _ = writeln!(text, "  {} {hint}", terminal.paint(Colour::Cyan, "hint:"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn each_reason_comes_with_its_evidence_and_a_way_out() {
        golden::check("why", &render(&fixtures::why(), &fixtures::terminal()));
        let mut well = fixtures::why();
        well.reasons.clear();
        assert!(render(&well, &fixtures::terminal()).contains("no problems found"));
    }
}
