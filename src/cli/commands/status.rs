//! Implements the `mill status` command.

use std::fmt::Write as _;

use clap::Args;
use mill_api::nodes::NodeState;
use mill_api::services::ServiceState;
use mill_api::status::Status;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::render::{self, availability};
use crate::ui::{Colour, Terminal, Ui, age, count, printable};

const SMALL_TERMINAL_ROWS: usize = 24;

/// The tables leave out columns to stay within this width, which can be read at a glance.
const TABLE_COLUMNS: usize = 100;

/// Show a cluster overview: nodes, services, running operations and problems
///
/// On a terminal, the tables are shortened. `mill nodes` and `mill services` have all columns.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show only what the failure of each node would stop, and what to change
    #[arg(long)]
    availability: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &StatusArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let status = api.status_of_majority().await?;
    invocation.connection().learn(&status.nodes);
    if args.availability {
        let none =
            "nothing to judge: no project runs, or the cluster has one node, on which all of them depend";
        return ui.list(&status.availability, none, |all, terminal| {
            all.iter().map(|verdict| availability::in_full(verdict, terminal)).collect()
        });
    }
    ui.answer_with_hints(&status, render)
}

fn render(status: &Status, terminal: &Terminal) -> String {
    let mut text = headline(status, terminal);
    for warning in &status.warnings {
        let _ = writeln!(text, "{} {warning}", terminal.paint(Colour::Yellow, "warning:"));
    }
    for note in &status.notes {
        let _ = writeln!(text, "{} {note}", terminal.paint(Colour::Yellow, "note:"));
    }
    text += &render::incidents::render(&status.incidents, terminal);
    text += &availability::in_short(&status.availability, terminal);
    for deploy in &status.deploys {
        let (project, id) = (&deploy.project, deploy.id);
        let since = age(deploy.started_at, terminal.now);
        let state = deploy.state.as_str();
        let line = format!(
            "deploy {project} #{id} {state}, started {since}; `mill deploy --attach {id}` follows it"
        );
        let _ = writeln!(text, "{}", terminal.paint(Colour::Cyan, &line));
    }
    let narrow =
        Terminal { width: terminal.width.map(|columns| columns.min(TABLE_COLUMNS)), ..terminal.clone() };
    let services = match status.services.is_empty() {
        true => "no services yet: deploy a project with `mill up`\n".to_owned(),
        false if terminal.width.is_some() => render::services::render_summary(&status.services, &narrow),
        // Scripts read these columns.
        false => render::services::render(&status.services, terminal),
    };
    let tables = format!("{}\n{services}", render::nodes::render(&status.nodes, &narrow));
    let page = format!("{text}\n{tables}");
    let rows = |columns: usize| {
        page.lines().map(|line| printable(line).chars().count().div_ceil(columns).max(1)).sum::<usize>()
    };
    // A terminal shows the end of a long page.
    if terminal.width.is_some_and(|columns| rows(columns) >= SMALL_TERMINAL_ROWS) {
        format!("{tables}\n{text}")
    } else {
        page
    }
}

/// `CLUSTER: 3 nodes, all healthy`
fn headline(status: &Status, terminal: &Terminal) -> String {
    let nodes_bad = status.nodes.iter().filter(|node| node.state != NodeState::Ready).count();
    // A task that failed is an event of the past: nothing lacks a replica because of it.
    let bad = |state| matches!(state, ServiceState::Degraded | ServiceState::Down);
    let services_bad = status.services.iter().filter(|service| bad(service.state)).count();
    let mut ills = vec![];
    if status.leader.is_none() {
        ills.push("no leader: nothing can be changed".to_owned());
    }
    if nodes_bad > 0 {
        ills.push(format!("{nodes_bad} of them not ready"));
    }
    if services_bad > 0 {
        ills.push(format!("{} not healthy", count(services_bad, "service")));
    }
    let (colour, health) = match (ills.is_empty(), status.warnings.len()) {
        (true, 0) => (Colour::Green, "all healthy".to_owned()),
        (true, warnings) => (Colour::Yellow, count(warnings, "warning")),
        (false, _) => (Colour::Red, ills.join(", ")),
    };
    let nodes = count(status.nodes.len(), "node");
    format!("{} {nodes}, {}\n", terminal.paint(Colour::Bold, "CLUSTER:"), terminal.paint(colour, &health))
}

#[cfg(test)]
mod tests {
    use mill_api::services::Service;

    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn a_page_of_everything() {
        let status = fixtures::status();
        golden::check("status", &render(&status, &fixtures::terminal()));
        let coloured = Terminal { colour: true, width: Some(200), ..fixtures::terminal() };
        golden::check("status_on_a_terminal", &render(&status, &coloured));
    }

    #[test]
    fn warnings_of_a_long_page_stay_on_the_screen() {
        let mut status = fixtures::status();
        (status.services, status.warnings) =
            (vec![status.services[0].clone(); 20], vec!["a disk is full".to_owned()]);
        let page = render(&status, &Terminal { width: Some(80), ..fixtures::terminal() });
        assert!(page.lines().rev().take(4).any(|line| line == "warning: a disk is full"), "{page}");
        assert!(
            render(&status, &fixtures::terminal()).starts_with("CLUSTER:"),
            "scripts read the first line"
        );
    }

    #[test]
    fn the_first_line_says_whether_all_is_well() {
        let mut status = fixtures::status();
        status.services.retain(|service| service.state == ServiceState::Healthy);
        status.warnings = vec!["a node's disk is nearly full".to_owned()];
        assert_eq!(headline(&status, &fixtures::terminal()), "CLUSTER: 1 node, 1 warning\n");
        status.warnings.clear();
        let failed = Service { state: ServiceState::Failed, ..status.services[0].clone() };
        status.services.push(failed);
        assert_eq!(headline(&status, &fixtures::terminal()), "CLUSTER: 1 node, all healthy\n");
        status.nodes[0].state = NodeState::Down;
        status.leader = None;
        assert_eq!(
            headline(&status, &fixtures::terminal()),
            "CLUSTER: 1 node, no leader: nothing can be changed, 1 of them not ready\n"
        );
        status.services.clear();
        assert!(render(&status, &fixtures::terminal()).contains("no services yet"));
    }
}
